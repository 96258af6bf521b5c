//go:build !linux

package demo

import (
	"context"
	"errors"
	"io"
)

// Run needs Linux.
func Run(context.Context, io.Writer) error { return errors.New("it needs Linux, and root") }
