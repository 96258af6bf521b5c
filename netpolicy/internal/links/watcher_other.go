//go:build !linux

package links

import (
	"context"
	"errors"
)

// Watcher requires Linux.
type Watcher struct{}

// Open requires Linux.
func Open(string, func() (map[string][2]bool, error)) (*Watcher, error) {
	return nil, errors.ErrUnsupported
}

// Close does nothing.
func (*Watcher) Close() error { return nil }

// Changed requires Linux.
func (*Watcher) Changed() bool { return false }

// Wait requires Linux.
func (*Watcher) Wait(context.Context) error { return errors.ErrUnsupported }

// Read requires Linux.
func (*Watcher) Read() (*Map, error) { return nil, errors.ErrUnsupported }
