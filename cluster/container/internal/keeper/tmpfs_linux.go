package keeper

import (
	"context"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/clusterparts/clusterparts/cluster/container/internal/overlay"
)

// ResizeTmpfs changes the size of a pod's tmpfs, by its Source.Name. A keeper of an earlier release refuses.
func (c *Client) ResizeTmpfs(ctx context.Context, pod, name string, bytes int64) error {
	return c.await(ctx, message{Op: opResize, Ref: Ref{Pod: pod}, Tmpfs: name, Bytes: bytes})
}

// resizeTmpfs does nothing if the pod has not mounted that tmpfs yet.
func (s *server) resizeTmpfs(id, name string, bytes int64) error {
	s.mu.Lock()
	p := s.pods[id]
	s.mu.Unlock()
	if p == nil {
		return nil
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sandbox == nil {
		return nil
	}

	return overlay.OnThread(func() error {
		if err := unix.Setns(descriptor(p.sandbox["mnt"]), unix.CLONE_NEWNS); err != nil {
			return fmt.Errorf("entering the pod's mount namespace: %w", err)
		}

		err := mount("", "/"+name, "", unix.MS_REMOUNT|unix.MS_NODEV, fmt.Sprint("size=", bytes))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}

		return err
	})
}
