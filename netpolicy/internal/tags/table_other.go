//go:build !linux

package tags

import "errors"

// Table requires Linux.
type Table struct{}

// Open requires Linux.
func Open(string, string, bool) (*Table, error) { return nil, errors.ErrUnsupported }

// Sync requires Linux.
func (*Table) Sync(bool) (bool, error) { return false, errors.ErrUnsupported }

// Close does nothing.
func (*Table) Close() error { return nil }
