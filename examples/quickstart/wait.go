package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// eventually polls holds until it returns nil or ctx ends; then it returns the last error.
func eventually(ctx context.Context, holds func() error) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()

	for {
		err := holds()
		if err == nil {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return fmt.Errorf("%w; last: %w", context.Cause(ctx), err)
		}
	}
}

// retryWrite repeats a write that a change of the leader has interrupted. Each write of the story may be done twice.
func retryWrite(ctx context.Context, write func() error) error {
	for {
		err := write()
		isInterrupted := errors.Is(err, raftstore.ErrUnknownOutcome) || errors.Is(err, raftstore.ErrNoLeader)
		if !isInterrupted || !retry.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// putKey writes a key through a node.
func putKey(ctx context.Context, n *cluster.Node, key, value string) (rev raftstore.Revision, err error) {
	err = retryWrite(ctx, func() (err error) {
		rev, err = n.Store.Put(ctx, key, []byte(value))
		return err
	})
	return rev, err
}

// withLimit is context.WithTimeout with a cause that names the limit.
func withLimit(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, limit, fmt.Errorf("not within %v", limit))
}

// orNone stands for an error that is not there, in a message that has room for one.
func orNone(err error) error {
	if err == nil {
		return errors.New("none")
	}
	return err
}

// plural is a number of things: "1 rule", "2 rules".
func plural(n int, thing string) string {
	if n != 1 {
		thing += "s"
	}
	return fmt.Sprint(n, " ", thing)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// resources is what a process holds: goroutines, and descriptors with what each is open on.
type resources struct {
	goroutines int
	files      map[string]bool
}

func listResources() resources {
	s := resources{goroutines: runtime.NumGoroutine(), files: map[string]bool{}}
	entries, _ := os.ReadDir("/proc/self/fd") // none where there is no such thing
	for _, e := range entries {
		if to, err := os.Readlink("/proc/self/fd/" + e.Name()); err == nil {
			s.files[e.Name()+" "+to] = true
		}
	}
	return s
}

// listsFiles is false on a system without /proc.
func (before resources) listsFiles() bool { return len(before.files) > 0 }

// describeLeaks names the resources that were added since before was listed. It gives them a moment to close.
func (before resources) describeLeaks() string {
	var now resources
	var files []string
	for range 1000 {
		now, files = listResources(), nil
		for f := range now.files {
			// The runtime's own stay: its poller, and the pipes that it keeps for copying between sockets.
			if !before.files[f] && !strings.Contains(f, "anon_inode:") && !strings.Contains(f, "pipe:") {
				files = append(files, f)
			}
		}

		if now.goroutines <= before.goroutines && len(files) == 0 {
			return ""
		}

		time.Sleep(5 * time.Millisecond)
	}

	if now.goroutines > before.goroutines {
		buf := make([]byte, 1<<16)
		return fmt.Sprintf("%s:\n%s", plural(now.goroutines-before.goroutines, "goroutine"),
			buf[:runtime.Stack(buf, true)])
	}

	slices.Sort(files)
	return fmt.Sprintf("%s: %v", plural(len(files), "descriptor"), files)
}
