"""The screen and the commands of `chatclient`."""
