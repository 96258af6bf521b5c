//go:build !linux

package demo

import (
	"context"
	"errors"
	"io"
)

// Run needs Linux.
func Run(context.Context, io.Writer, bool) error { return errors.New("it needs Linux, and root") }
