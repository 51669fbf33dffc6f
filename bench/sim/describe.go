package sim

import (
	"fmt"

	"agentdrive/metaserver/meta"
)

// outcomeText is an outcome in a few words.
func outcomeText(x meta.Outcome) string {
	if x.Err != nil {
		return "error " + x.Err.Kind.String() + " (" + x.Err.Error() + ")"
	}
	switch r := x.Result.(type) {
	case *meta.EntryResult:
		return fmt.Sprintf("inode %d (%o, %d links, %d bytes, created %v)", r.Attr.Ino, r.Attr.Mode, r.Attr.Nlink, r.Attr.Size, r.Created)
	case *meta.AttrResult:
		return fmt.Sprintf("inode %d (%o, %d links, %d bytes, version %d)", r.Attr.Ino, r.Attr.Mode, r.Attr.Nlink, r.Attr.Size, r.Attr.DataVersion)
	}
	return fmt.Sprintf("%T %+v", x.Result, x.Result)
}

// describe is a frame in a few words.
func describe(f meta.Frame) string {
	switch f := f.(type) {
	case *meta.OpFrame:
		return fmt.Sprintf("op %d %T %+v acked %v", f.ID, f.Op, f.Op, f.Acked)
	case *meta.Reply:
		return fmt.Sprintf("reply %d grants %v %s", f.ID, f.Grants, outcomeText(f.Outcome))
	case *meta.Log: // pointers have no place in a trace: it is compared
		text := fmt.Sprintf("log from %d", f.First)
		for i := range f.Records {
			text += fmt.Sprintf(" [%d %T %+v]", f.Records[i].Now, f.Records[i].Op, f.Records[i].Op)
		}
		return text
	case *meta.Evicted:
		return fmt.Sprintf("evicted: %v", f.Err)
	case *meta.LogAck:
		return fmt.Sprintf("log ack %d refused %v: %v", f.Seq, f.Refused, f.Err)
	}
	return fmt.Sprintf("%T %+v", f, f)
}
