//go:build !linux

package demo

import (
	"context"
	"errors"

	"github.com/clusterparts/clusterparts/cluster/orchestrator"
)

func run(context.Context, *orchestrator.Call) error { return errors.New("it needs Linux, and root") }
