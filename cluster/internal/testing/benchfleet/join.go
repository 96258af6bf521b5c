//go:build linux

package main

import (
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// pretendFor runs pretended workers for a server that another program has started, until it fails. Once all workers
// have joined, it prints the number of their ready pods, and again whenever that number has changed.
func pretendFor(s Settings, server, token string) error {
	if s.Workers < 1 || token == "" {
		return errors.New("-join needs -token, and at least one worker")
	}

	var workers Workers
	var joins errgroup.Group
	joins.SetLimit(128)
	for i := range s.Workers {
		joins.Go(func() error {
			return workers.Open(Opening{
				Settings: s,
				Name:     fmt.Sprint("w", i),
				Dir:      s.WorkerDir,
				Join:     []string{server},
				Token:    token,
				Kind:     plain,
				Zone:     fmt.Sprint("zone", i%3),
				Pretend:  true,
			}, nil)
		})
	}

	if err := joins.Wait(); err != nil {
		return err
	}

	printed := int64(-1)
	for {
		time.Sleep(10 * time.Millisecond)
		ready := workers.running.Load()
		if ready == printed {
			continue
		}

		if _, err := fmt.Println(ready); err != nil {
			return err
		}
		printed = ready
	}
}
