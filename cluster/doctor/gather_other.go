//go:build !linux

package doctor

import (
	"context"
	"errors"
	"fmt"
)

func gatherFacts(context.Context, *node) (*facts, error) {
	return nil, fmt.Errorf("the checks need Linux: %w", errors.ErrUnsupported)
}
