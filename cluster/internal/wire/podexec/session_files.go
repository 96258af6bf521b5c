package podexec

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster/internal/wire/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/raftstore"
)

// sendFileCall is a filecall.Sender.
func (c *caller) sendFileCall(ctx context.Context, file filecall.Call, in io.Reader, out io.Writer) error {
	_, err := c.sendCall(ctx, call{Method: methodFile, File: file}, session.Streams{Stdin: in, Stdout: out})
	return err
}

func (c *call) invokeFileCall(ctx context.Context, s *session.Session, streams session.Streams) error {
	err := c.File.Invoke(ctx, s, streams.Stdin, streams.Stdout)
	if errors.Is(err, filecall.ErrUnknownMethod) {
		return fmt.Errorf("%w: %w", raftstore.ErrVersion, err)
	}

	return err
}
