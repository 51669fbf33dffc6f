package maintenance

import "context"

// Recheck reports whether test holds for a group's state. A replica may be behind, so the answer
// is no only if test fails again after confirm, which is Group.Confirm, has succeeded for term.
func Recheck(ctx context.Context, confirm func(context.Context, uint64) error, term uint64, test func() (bool, error)) (bool, error) {
	if ok, err := test(); ok || err != nil {
		return ok, err
	}
	if err := confirm(ctx, term); err != nil {
		return false, err
	}
	return test()
}
