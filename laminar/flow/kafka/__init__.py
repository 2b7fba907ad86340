"""Kafka topics as exactly-once sources and sinks (extra ``kafka``).

See ``docs/guides/kafka.md``.
"""

from laminar.support.extras import imports_of

with imports_of("kafka"):
    from laminar.flow.kafka.formats.avro_format import avro
    from laminar.flow.kafka.formats.interface import Format
    from laminar.flow.kafka.formats.json_format import json
    from laminar.flow.kafka.topic_sink import TopicSink, sink
    from laminar.flow.kafka.topic_source import Topic, source

__all__ = ["Format", "Topic", "TopicSink", "avro", "json", "sink", "source"]
