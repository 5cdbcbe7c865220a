"""What a node needs in order to run as a process under twistd: its options, PID file, log, signals and exit status."""
