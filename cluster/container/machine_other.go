//go:build !linux

package container

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/container/image"
)

func enterMain() error { return nil }

func checkMachine(Config) error { return nil }

func openMachine(context.Context, Config) (machine, *image.Store, error) {
	return nil, nil, fmt.Errorf("%w: containers need Linux", errors.ErrUnsupported)
}
