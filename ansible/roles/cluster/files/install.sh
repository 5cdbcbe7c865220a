#!/bin/sh
# Usage: install.sh PYTHON DIRECTORY PROGRAM...
# Create a virtual environment in DIRECTORY and install the wheels in DIRECTORY/wheelhouse.
set -eu
umask 022
python=$1 directory=$2
shift 2

cd "$directory"
rm -rf bin lib # An interrupted installation may have left them.
# The controller's user ID may be someone else's on this host.
tar -xf wheelhouse/*.tar -C wheelhouse --no-same-owner --no-same-permissions
# pip runs from its wheel, so that it is locked and does not stay in the release.
mv wheelhouse/pip-*.whl pip.whl
"$python" -m venv --without-pip "$directory"
bin/python pip.whl/pip --isolated install --quiet --no-index --no-cache-dir --no-compile wheelhouse/*.whl
rm -r wheelhouse pip.whl

# This directory is read-only for the service, so compile the bytecode and build Twisted's plugin cache now. The excluded
# modules are never imported, yet make up over half of the code.
bin/python -m compileall -q -x '/(tests?|pygments/lexers|twisted/(conch|mail|names|spread|words))/' lib
bin/twistd --help >/dev/null

# Smoke-test the commands before any node depends on them.
for program in "$@"; do
    "bin/$program" --version
done

sync --file-system .
touch .complete
