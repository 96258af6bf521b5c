//go:build !linux

package demo

import (
	"context"
	"errors"
	"io"
)

// Run fails on this system.
func Run(context.Context, io.Writer) error { return errors.New("the demo needs Linux") }
