#!/bin/sh
# install.sh PYTHON FOLDER PROGRAM...: unpack FOLDER.tar.gz, an archive of tools/release.py, into a new virtual environment.
set -eu
umask 022
python=$1 folder=$2
shift 2

rm -rf "$folder" # an interrupted installation may have left it
"$python" -m venv --without-pip "$folder"
tar --extract --file "$folder.tar.gz" --directory "$folder"
rm "$folder.tar.gz"
cd "$folder"
grep --directories=skip --files-with-matches --line-regexp '#!python' bin/* | xargs sed -i "1s|.*|#!$folder/bin/python|"

# Nodes may not write here. So compile now what the controller could not, and let twistd list its plugins.
bin/python -m compileall -q -i compile.txt
bin/twistd --help >/dev/null

# Try the programs while no node depends on them.
for program in "$@"; do
    "bin/$program" --version
done

sync --file-system .
touch .complete
