package podexec

import (
	"context"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts/cluster/internal/filecall"
	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/raftstore"
)

// sendFileCall is a filecall.Sender.
func (c *caller) sendFileCall(ctx context.Context, file filecall.Call, in io.Reader, out io.Writer) error {
	q := call{Method: methodFile, File: file}
	// compat: v0.4.0
	if fitsEarlierForm(file) {
		q = call{Method: file.Method, Name: string(file.Path), Write: file.Write, Read: file.Read}
	}

	_, err := c.sendCall(ctx, q, session.Streams{Stdin: in, Stdout: out})
	return err
}

// fitsEarlierForm reports whether a node that does not know methodFile would do all that the call asks for.
func fitsEarlierForm(c filecall.Call) bool {
	switch c.Method {
	case filecall.WriteFile, filecall.ReadFile, filecall.CopyIn, filecall.CopyOut:
		hasAttributes := c.Write.Attributes != nil && len(*c.Write.Attributes) > 0
		return utf8.Valid(c.Path) && c.Write.Owner == "" && !hasAttributes
	}
	return false
}

func (c *call) invokeFileCall(ctx context.Context, s *session.Session, streams session.Streams) error {
	file := c.File
	// compat: v0.4.0
	if c.Method != methodFile {
		file = filecall.Call{Method: c.Method, Path: []byte(c.Name), Write: c.Write, Read: c.Read}
	}

	err := file.Invoke(ctx, s, streams.Stdin, streams.Stdout)
	if errors.Is(err, filecall.ErrUnknownMethod) {
		return fmt.Errorf("%w: %w", raftstore.ErrVersion, err)
	}

	return err
}
