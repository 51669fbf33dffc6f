"""walworker.py DATABASE NAME SEED: commits, reads and checkpoints until standard input ends.

Prints "commit NAME-N" for each durable commit, "error ..." for a refusal, after which it reconnects, and "wrong ..." for a wrong result.
"""
import itertools, random, select, sqlite3, sys, time

path, name, rng = sys.argv[1], sys.argv[2], random.Random(sys.argv[3])
numbers = itertools.count()


def stopped(): return select.select([sys.stdin], [], [], 0)[0]


def work(db):
    db.executescript(f'pragma synchronous=full; pragma wal_autocheckpoint=200; pragma mmap_size={rng.choice([0, 1 << 28])}')
    while not stopped() and rng.random() > .01:
        key = f'{name}-{next(numbers)}'
        db.executescript(f"begin immediate; update counter set n = n + 1; insert into log values ('{key}', randomblob({rng.choice([10, 300, 5000])})); commit")
        print('commit', key, flush=True)
        counted, rows = db.execute('select n, (select max(rowid) from log) from counter').fetchall()[0]
        if counted != rows: print('wrong totals', counted, rows, flush=True)
        if rng.random() < .03: db.execute(f'pragma wal_checkpoint({rng.choice(["passive", "restart", "truncate"])})').fetchall()
        if rng.random() < .1: time.sleep(rng.random() / 5)


while not stopped():
    try:
        db = sqlite3.connect(path, timeout=60, isolation_level=None)
        try: work(db)
        finally: db.close()
    except sqlite3.Error as e:
        print('error' if isinstance(e, sqlite3.OperationalError) else 'wrong', e, flush=True)
        time.sleep(rng.random())
