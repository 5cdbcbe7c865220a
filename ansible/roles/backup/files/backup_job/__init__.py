"""The scheduled jobs of the backup role: `take` a backup, and `verify` the newest one with a test restore.

This package comes from the checkout, whereas the host may run an older release. It therefore uses only the standard
library and the release's commands.
"""
