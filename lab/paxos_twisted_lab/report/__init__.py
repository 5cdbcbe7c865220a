"""What a story has shown: verdicts, round-trip times, and where the time went while clients waited.

model.py        what a report says, without a word about how it looks
analysis.py     times on one clock: answers, faults, who followed whom, the anatomy of each wait
terminal.py     the report on a terminal
plots.py        the same as pictures (matplotlib, the extra `report`)
html_report.py  index.html, one file that needs no other
markdown.py     report.md
files.py        writes them
"""
