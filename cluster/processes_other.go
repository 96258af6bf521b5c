//go:build !unix

package cluster

import (
	"context"
	"errors"
	"fmt"
)

func (*Processes) runProcess(context.Context, Running) error {
	return fmt.Errorf("cluster: Processes needs Unix: %w", errors.ErrUnsupported)
}
