//go:build !linux

package container

import "context"

func killAll(context.Context, Config) error { return nil }
