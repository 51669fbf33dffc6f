package core

import (
	"fmt"
	"reflect"
	"testing"

	"agentdrive/internal/errs"
	"agentdrive/metaserver/meta"
)

// With an empty cache, every operation that the kernel may request reaches the servers.
func TestEveryKindIsDispatched(t *testing.T) {
	sentByCoreOnly := map[meta.OpKind]bool{
		meta.KindWrite: true, meta.KindLateAck: true, meta.KindReadMap: true,
		meta.KindAcquire: true, meta.KindListDir: true, meta.KindLookupFile: true, meta.KindFindAbsent: true,
		meta.KindListTree: true,
	}
	for kind := range 256 {
		op := meta.NewOp(meta.OpKind(kind))
		if op == nil {
			continue
		}
		t.Run(fmt.Sprintf("%T", op), func(t *testing.T) {
			h := ready(t)
			h.step(ClusterVersion{Version: meta.MaxClusterVersion})
			for field, value := range reflect.ValueOf(op).Elem().Fields() {
				switch field.Type {
				case reflect.TypeFor[string]():
					value.SetString("user." + field.Name)
				case reflect.TypeFor[meta.Ino]():
					value.SetUint(9)
				case reflect.TypeFor[meta.FileLock]():
					value.Set(reflect.ValueOf(meta.FileLock{Ino: 9, Kind: meta.LockExcl}))
				}
			}
			id := h.request(op)
			if sentByCoreOnly[op.Kind()] {
				h.wantErr(id, errs.Invalid)
			} else if len(sentOps(h)) == 0 {
				t.Error("nothing was sent: add the operation to Client.handleRequest")
			}
		})
	}
}
