package cause

import (
	"context"
	"errors"
	"fmt"
)

type codedError struct {
	error
	code string
}

func (e *codedError) Unwrap() error     { return e.error }
func (e *codedError) CauseCode() string { return e.code }

// Errorf is fmt.Errorf for an error in which [Of] finds a code.
func Errorf(code, format string, args ...any) error {
	return &codedError{fmt.Errorf(format, args...), code}
}

// Of returns the outermost code in an error, or "". An error states its code with the method CauseCode() string.
func Of(err error) string {
	var coded interface{ CauseCode() string }
	if errors.As(err, &coded) {
		return coded.CauseCode()
	}
	return ""
}

// OfStep returns a step's function whose errors have the given code, unless they have a code of their own.
func OfStep[T any](code string, step func(context.Context, T) error) func(context.Context, T) error {
	return func(ctx context.Context, arg T) error {
		err := step(ctx, arg)
		if err != nil && Of(err) == "" {
			return &codedError{err, code}
		}
		return err
	}
}
