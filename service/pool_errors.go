package service

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/clusterparts/clusterparts"
)

// Errors of allocation. Compare with errors.Is.
var (
	// ErrExhausted means that nothing of the requested kind is free. A later attempt may succeed.
	ErrExhausted = errors.New("service: pool exhausted")

	// ErrTaken means that another owner holds what was requested. The error is a *TakenError, which names that owner.
	ErrTaken = errors.New("service: taken")

	// ErrOutside means that the pool can never satisfy the request: the value is in none of its ranges, or is the
	// network or broadcast address of a range, or the pool has nothing of that kind (addresses, prefixes of that
	// length, that family, ports).
	ErrOutside = errors.New("service: not in the pool")
)

// TakenError reports a request that conflicts with an existing claim. A TakenError matches [ErrTaken].
type TakenError struct {
	Asked Claim
	Held  Claim // the conflicting claim
}

func (e *TakenError) Error() string {
	return fmt.Sprintf("service: %s for %s: %s is held by %s", e.Asked.Key(), e.Asked.Owner, e.Held.Key(), e.Held.Owner)
}

// Is reports whether target is ErrTaken.
func (e *TakenError) Is(target error) bool { return target == ErrTaken }

// outsideError is ErrOutside for a claim that lies in no range. Its method Outside lets a server use other words.
type outsideError struct {
	asked  Claim
	ranges string
}

func (e *outsideError) Error() string {
	return fmt.Sprintf("service: %s lies in no range (the pool has %s): %v", e.asked.Key(), e.ranges, ErrOutside)
}

func (e *outsideError) Unwrap() error                         { return ErrOutside }
func (e *outsideError) Outside() (asked Claim, ranges string) { return e.asked, e.ranges }

// OverlapError reports that a range of a pool overlaps another range.
type OverlapError struct {
	Prefix netip.Prefix // of the pool; for an AddrRange, the part of it that overlaps
	With   netip.Prefix
	Name   string // what the other range is used for
}

func (e *OverlapError) Error() string {
	return fmt.Sprintf("service: pool range %s overlaps %s of %s", e.Prefix, e.With, e.Name)
}

func rejectField(s *clusterparts.Service, path, format string, args ...any) error {
	return &clusterparts.FieldError{Object: "Service " + s.Key(), Path: path, Reason: fmt.Sprintf(format, args...)}
}

// blameField returns a FieldError for the field that a pool could not satisfy. It also matches the pool's error.
func blameField(s *clusterparts.Service, path string, cause error) error {
	return &allocationError{rejectField(s, path, "%v", cause), cause}
}

type allocationError struct{ field, cause error }

func (e *allocationError) Error() string   { return e.field.Error() }
func (e *allocationError) Unwrap() []error { return []error{e.field, e.cause} }
