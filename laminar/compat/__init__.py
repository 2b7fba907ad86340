"""Values of deprecated features. They stay here because a pickle names the module of its class."""
