"""The command line of both jobs.

The unit sets these variables:

- PAXOS_CONFIG selects the cluster.
- METRICS_DIR is the directory of the node exporter's textfile collector.
- BACKUP_SCHEDULE says when the job runs. See `schedule.predict_runs`.
- BACKUP_TAG tells this host's files from those of others. See `catalog.name_suffix`.
"""

import argparse
import os
import signal
import sys
from pathlib import Path

from .take import take_backup
from .verify import verify_backup


def main() -> None:
    """Run the job that the arguments name."""
    parser = argparse.ArgumentParser(prog="paxos-backup")
    jobs = parser.add_subparsers(dest="job", required=True)
    take = jobs.add_parser("take")
    take.add_argument("directory", type=Path)
    take.add_argument("retention_count", type=int)
    jobs.add_parser("verify").add_argument("directory", type=Path)
    arguments = parser.parse_args()
    if arguments.job == "take" and arguments.retention_count < 1:
        parser.error(f"backup_retention_count is {arguments.retention_count}; it must be 1 or more")
    if "PAXOS_CONFIG" not in os.environ:
        parser.error("set PAXOS_CONFIG to the cluster's configuration")
    # Stopping the unit must also stop and remove the temporary cluster.
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    directory = arguments.directory.absolute()
    tag = os.environ.get("BACKUP_TAG", "")
    try:
        if arguments.job == "take":
            take_backup(directory, arguments.retention_count, tag)
        else:
            verify_backup(directory, tag)
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
