"""Input, engines and further contests for the Nexmark queries."""
