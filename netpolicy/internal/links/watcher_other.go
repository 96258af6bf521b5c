//go:build !linux

package links

import (
	"context"
	"errors"
	"net/netip"
)

// Watcher requires Linux.
type Watcher struct{}

// Open requires Linux.
func Open(string, bool, func(*Link) bool) (*Watcher, error) {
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

// IsOutdated requires Linux.
func (*Watcher) IsOutdated(*Map) bool { return false }

// HasPortTo requires Linux.
func (*Watcher) HasPortTo(*Link, []netip.Addr) bool { return false }

// LinkTo requires Linux.
func (*Watcher) LinkTo(*Map, netip.Addr) *Link { return nil }
