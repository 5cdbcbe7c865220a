"""The `Application` interface, and the adapter that runs such a class as a `StateMachine`."""
