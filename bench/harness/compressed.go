package harness

import (
	"context"
	"encoding/json"
	"time"
)

// compressedTarget is drive3 whose data is compressed before each fresh mount.
const compressedTarget = "compressed3"

// compressionPause is longer than the target's age for compression and a chunk server's pause between passes.
const compressionPause = 15 * time.Second

// awaitCompression returns when the chunk servers have stopped saving space.
func (c *cluster) awaitCompression() error {
	saved, err := c.savedBytes()
	for err == nil {
		before := saved
		time.Sleep(compressionPause)
		if saved, err = c.savedBytes(); saved <= before {
			break
		}
	}
	return err
}

// savedBytes returns what compression saves on all chunk servers.
func (c *cluster) savedBytes() (sum uint64, err error) {
	text, err := output(context.Background(), "", nil, c.commandLine("status", "--json")...)
	if err != nil {
		return 0, err
	}
	var status struct {
		Servers []struct{ Space struct{ Saved uint64 } }
	}
	err = json.Unmarshal(text, &status)
	for _, s := range status.Servers {
		sum += s.Space.Saved
	}
	return sum, err
}
