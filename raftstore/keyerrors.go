package raftstore

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
)

// NotFoundError is [ErrNotFound] with the key.
type NotFoundError struct{ Key string }

func (e *NotFoundError) Error() string { return fmt.Sprintf("%v: key %.200q", ErrNotFound, e.Key) }
func (e *NotFoundError) Unwrap() error { return ErrNotFound }

// ConflictError is [ErrConflict] with the first condition that did not hold; fences come first. If [Store.Update] gave
// up, the condition is the guard of a read in its last attempt. The message leaves out values, which may be secret.
type ConflictError struct{ Cond Cond }

func (e *ConflictError) Error() string {
	return fmt.Sprintf("%v: %s must %s", ErrConflict, e.Cond.describeKeys(), e.Cond.describeRequirement())
}

func (e *ConflictError) Unwrap() error { return ErrConflict }

// Is makes the failure of a fence match ErrLost, since no retry can help.
func (e *ConflictError) Is(target error) bool { return target == ErrLost && e.Cond.IsFence }

// markFence restores Cond.IsFence in a server's error, since the wire does not carry it.
func markFence(err error, conds []Cond) {
	conflict, ok := errors.AsType[*ConflictError](err)
	if !ok {
		return
	}

	failed := &conflict.Cond
	failed.IsFence = slices.ContainsFunc(conds, func(c Cond) bool {
		return c.IsFence && c.Key == failed.Key && c.Field == failed.Field && c.Is == failed.Is &&
			c.Number == failed.Number && bytes.Equal(c.Bytes, failed.Bytes)
	})
}

func (c *Cond) describeKeys() string {
	switch r := c.Range; {
	case r == nil:
		return fmt.Sprintf("key %.200q", c.Key)
	case r.Prefix != "":
		return fmt.Sprintf("the keys with prefix %.200q", r.Prefix)
	case r.To == "":
		return fmt.Sprintf("the keys from %.200q on", r.From)
	default:
		return fmt.Sprintf("the keys from %.200q to %.200q", r.From, r.To)
	}
}

func (c *Cond) describeRequirement() string {
	field := map[Field]string{
		Mod:     "revision",
		Create:  "creation revision",
		Version: "version",
		OfLease: "lease",
	}[c.Field]

	operator := map[Compare]string{Equal: "=", NotEqual: "!=", Less: "<", Greater: ">"}[c.Is]
	testsExistence := c.Field < OfLease && c.Number == 0 && c.Is != Less
	switch {
	case c.unchanged:
		return fmt.Sprintf("be unchanged since revision %d", c.Number)
	case c.Field == Value:
		return fmt.Sprintf("have a value %s the given one", operator)
	case testsExistence && c.Is == Equal:
		return "be absent"
	case testsExistence:
		return "exist"
	default:
		return fmt.Sprintf("have %s %s %d", field, operator, int64(c.Number))
	}
}
