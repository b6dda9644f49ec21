"""The operating system: clocks, threads, processes, signals, files and logs."""
