//go:build !linux

package volume

import (
	"context"
	"errors"
)

var errNoLoop = errors.New("a volume with an enforced size needs Linux")

func (local) makeImage(context.Context, int64) error { return errNoLoop }
func (local) growImage(context.Context, int64) error { return errNoLoop }
func (local) mount() error                           { return errNoLoop }
func (local) unmount() error                         { return nil }
