package tree

import (
	"bytes"
	"slices"
)

// Sort orders the references of a check bytewise, so that they can be merged with
// the records they refer to. It calls produce, which adds them, and then consume,
// whose next returns them in order and nil at the end.
type Sort func(produce func(add func(ref []byte)) error, consume func(next func() ([]byte, error)) error) error

func sortInMemory(produce func(add func([]byte)) error, consume func(next func() ([]byte, error)) error) error {
	var refs [][]byte
	if err := produce(func(ref []byte) { refs = append(refs, ref) }); err != nil {
		return err
	}
	slices.SortFunc(refs, bytes.Compare)
	return consume(func() (ref []byte, _ error) {
		if len(refs) > 0 {
			ref, refs = refs[0], refs[1:]
		}
		return ref, nil
	})
}

// join gives merge a cursor over the references that produce adds.
func (sort Sort) join(produce func(add func([]byte)) error, merge func(*cursor) error) error {
	return sort(produce, func(next func() ([]byte, error)) error {
		head, err := next()
		if err != nil {
			return err
		}
		return merge(&cursor{head, next})
	})
}

// cursor reads sorted references.
type cursor struct {
	head []byte
	next func() ([]byte, error)
}

// advance passes the references that start with target to match, and those before
// them, whose target does not exist, to dangling.
func (c *cursor) advance(target []byte, dangling, match func(ref []byte) error) error {
	for c.head != nil {
		visit := match
		if target == nil || bytes.Compare(c.head, target) < 0 {
			visit = dangling
		} else if !bytes.HasPrefix(c.head, target) {
			break
		}
		err := visit(c.head)
		if err == nil {
			c.head, err = c.next()
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// finish passes the remaining references to dangling.
func (c *cursor) finish(dangling func(ref []byte) error) error { return c.advance(nil, dangling, nil) }
