"""The search for short runs that show why a rule is needed."""
