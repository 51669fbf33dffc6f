package server

import (
	"slices"
	"testing"
	"testing/synctest"
)

func TestMailboxKeepsOrderAndEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMailbox[int]()
		var got []int
		go func() {
			for list := m.take(); list != nil; list = m.take() {
				got = append(got, list...)
			}
		}()
		synctest.Wait()
		m.put(1)
		synctest.Wait()
		if len(got) != 1 || !m.empty() {
			t.Errorf("the waiting receiver took %v", got)
		}
		m.put(2)
		m.put(3)
		m.close()
		m.put(4)
		synctest.Wait()
		if !slices.Equal(got, []int{1, 2, 3}) {
			t.Errorf("took %v", got)
		}
	})
}
