"""Primary-backup replication: a majority decides each view, and a commit requires every member of the view."""

lazy from paxos_twisted.consensus.primary_backup.replica import PrimaryBackup
lazy from paxos_twisted.consensus.primary_backup.settings import Mode, Settings
lazy from paxos_twisted.consensus.primary_backup.view import View, ViewChange

__all__ = ["Mode", "PrimaryBackup", "Settings", "View", "ViewChange"]
