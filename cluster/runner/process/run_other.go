//go:build !unix

package process

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterparts/clusterparts/cluster/runner"
)

func remains(runner.Running) bool { return false }

func (*Runner) runProcess(context.Context, *runner.Running, runner.Running) error {
	return fmt.Errorf("cluster: Runner needs Unix: %w", errors.ErrUnsupported)
}
