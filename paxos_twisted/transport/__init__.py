"""TCP endpoints and TLS, shared by the server and the client."""
