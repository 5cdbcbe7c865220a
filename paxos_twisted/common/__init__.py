"""Types, limits, addresses and operating system helpers shared by all packages."""
