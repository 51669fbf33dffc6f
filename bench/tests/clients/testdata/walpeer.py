"""walpeer.py DATABASE NAME MMAP_SIZE: commits 40 rows, never far ahead of one other peer, and prints the integrity check."""
import sqlite3, sys, time

path, name, mmap_size = sys.argv[1:]
db = sqlite3.connect(path, timeout=60, isolation_level=None)
assert db.execute(f'pragma mmap_size={mmap_size}').fetchall() == [(int(mmap_size),)]


def rows_of_peer():
    [(counted, rows, theirs)] = db.execute('select (select n from counter), count(*), total(peer != ?) from log', [name])
    assert counted == rows, (counted, rows)
    return theirs


for i in range(40):
    db.executescript(f"begin immediate; update counter set n = n + 1; insert into log values ('{name}', randomblob(9000)); commit")
    if i % 5 == 4:  # only pages that have left the log are read through the mapping
        db.execute(f'pragma wal_checkpoint({"truncate" if i % 2 else "passive"})').fetchall()
    while rows_of_peer() < i:
        time.sleep(.2)
print(db.execute('pragma integrity_check').fetchall()[0][0])
db.close()
