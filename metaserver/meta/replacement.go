package meta

import "agentdrive/internal/wire"

// TempPrefix starts the name of an unfinished file that cannot be unnamed, such as an upload of
// release 0.6. Diffs and merges leave such names out.
const TempPrefix = ".agentdrive-tmp-"

// kindReplacement stands for KindLink in the encoding of a Link with Replace.
const kindReplacement OpKind = 60

// IsReplacement reports whether an operation is a Link with Replace.
func IsReplacement(op Op) bool {
	x, ok := op.(*Link)
	return ok && x.Replace
}

// wireReplacement codes what follows kindReplacement.
func wireReplacement(c *wire.Coder, p *Op) {
	if c.Decoding() {
		*p = &Link{Replace: true}
	}
	x := (*p).(*Link)
	x.If.wire(c)
	x.Wire(c)
}
