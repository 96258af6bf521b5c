//go:build linux

package main

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/cluster"
)

func (w *Workers) openPretended(context.Context, cluster.Config) error { return errors.ErrUnsupported }
