#!/bin/sh
# Usage: install.sh PYTHON DIRECTORY PROGRAM...
# Unpack DIRECTORY.tar.gz, built by tools/release.py, into a new virtual environment.
set -eu
umask 022
python=$1 directory=$2
shift 2

rm -rf "$directory" # an interrupted installation may have left it
"$python" -m venv --without-pip "$directory"
tar --extract --file "$directory.tar.gz" --directory "$directory"
rm "$directory.tar.gz"
cd "$directory"
grep --directories=skip --files-with-matches --line-regexp '#!python' bin/* | xargs sed -i "1s|.*|#!$directory/bin/python|"

# This directory is read-only for the service, so compile the remaining bytecode and build Twisted's plugin cache now.
bin/python -m compileall -q -i compile.txt
bin/twistd --help >/dev/null

# Smoke-test the commands before any node depends on them.
for program in "$@"; do
    "bin/$program" --version
done

sync --file-system .
touch .complete
