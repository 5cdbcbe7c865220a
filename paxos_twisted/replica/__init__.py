"""One member of a cluster without sockets, files and clocks: the driver of an engine, and its helpers."""
