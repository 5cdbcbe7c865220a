"""Code that the controller's plugins share."""

import sys

from ansible_collections.paxos.twisted.plugins.plugin_utils import project

# The plugins of a clone must use that clone's code, even if the controller's environment has another version.
if not project.IS_INSTALLED:
    sys.path.insert(0, str(project.PROJECT_DIR))
