//go:build !linux

package quota

import "errors"

// IsEnforced is false on this system.
func IsEnforced(string) bool { return false }

// Find finds nothing on this system.
func Find(string) (Project, bool) { return Project{}, false }

// Assign fails on this system.
func Assign(...string) (Project, error) { return Project{}, errors.ErrUnsupported }

// Used fails on this system.
func (Project) Used() (Amount, error) { return Amount{}, errors.ErrUnsupported }

// Limit fails on this system.
func (Project) Limit(Amount) error { return errors.ErrUnsupported }
