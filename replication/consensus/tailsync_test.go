package consensus

import (
	"math/rand/v2"
	"testing"

	"github.com/hashicorp/raft"
)

func TestTailFoundAtOpenIsDurable(t *testing.T) {
	cfg, _ := singleConfig(t.TempDir())
	open := func(v *crashVFS) *logStore {
		l, err := openLog(cfg.Dir, logSeams{v, v}, nil, func(err error) { t.Error(err) }, &cfg)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() })
		return l
	}
	v := newCrashVFS()
	if err := open(v).StoreLog(&raft.Log{Index: 1, Term: 1, Data: []byte("entry")}); err != nil {
		t.Fatal(err)
	}
	for _, f := range v.files {
		clear(f.synced) // the append reached the page cache only
	}
	open(v)
	if err := open(v.cut(rand.New(rand.NewPCG(1, 1)))).check(1, 1); err != nil {
		t.Fatal(err)
	}
}
