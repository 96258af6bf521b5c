// Package filecall turns a session's call for files into a value with an input and an output, and back. In that form
// the call travels from a client to its server, to the pod's node, and to the process that does the work.
package filecall

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// The methods of a session.
const (
	WriteFile = "writeFile"
	ReadFile  = "readFile"
	CopyIn    = "copyIn"
	CopyOut   = "copyOut"
	Stat      = "stat"
	ReadDir   = "readDir"
	Mkdir     = "mkdir"
	Rename    = "rename"
	RemoveAll = "removeAll"
	Watch     = "watch"
)

// ErrUnknownMethod is the error for a call of a later version.
var ErrUnknownMethod = errors.New("a node does not know the call for files")

// Call is a method with its arguments. Paths are bytes, since JSON changes a string that is not UTF-8.
type Call struct {
	Method string `json:"method"`
	Path   []byte `json:"path"`
	To     []byte `json:"to,omitempty"`

	Write   session.WriteOptions `json:"write,omitzero"`
	Read    session.ReadOptions  `json:"read,omitzero"`
	Options session.FileOptions  `json:"options,omitzero"`
}

// MarshalJSON encodes a Depth of math.MaxInt so that a 32-bit node can decode it.
func (c Call) MarshalJSON() ([]byte, error) {
	type plain Call
	c.Options.Depth = min(c.Options.Depth, math.MaxInt32)
	return json.Marshal(plain(c))
}

// User returns the User of the method's options.
func (c *Call) User() string { return cmp.Or(c.Write.User, c.Read.User, c.Options.User) }

// Owner returns the Owner of the method's options.
func (c *Call) Owner() string { return cmp.Or(c.Write.Owner, c.Options.Owner) }

// HasInput reports whether the call is an upload.
func (c *Call) HasInput() bool { return c.Method == WriteFile || c.Method == CopyIn }

// Invoke is the other end of a [Sender]. The session checks the arguments again.
func (c *Call) Invoke(ctx context.Context, s *session.Session, in io.Reader, out io.Writer) error {
	switch path := string(c.Path); c.Method {
	case WriteFile:
		return s.WriteFile(ctx, path, in, c.Write)
	case ReadFile:
		return s.ReadFile(ctx, path, out, c.Read)
	case CopyIn:
		return s.CopyIn(ctx, path, in, c.Write)
	case CopyOut:
		return s.CopyOut(ctx, path, out, c.Read)
	case Stat:
		return c.invokeStat(ctx, s, out)
	case ReadDir:
		return c.invokeReadDir(ctx, s, out)
	case Mkdir:
		return s.Mkdir(ctx, path, c.Options)
	case Rename:
		return s.Rename(ctx, path, string(c.To), c.Options)
	case RemoveAll:
		return s.RemoveAll(ctx, path, c.Options)
	case Watch:
		return c.invokeWatch(ctx, s, out)
	}

	return fmt.Errorf("%w: %.40q", ErrUnknownMethod, c.Method)
}

func (c *Call) invokeStat(ctx context.Context, s *session.Session, out io.Writer) error {
	info, err := s.Stat(ctx, string(c.Path), c.Options)
	if err != nil {
		return err
	}
	return json.NewEncoder(out).Encode(recordOf(info))
}

func (c *Call) invokeReadDir(ctx context.Context, s *session.Session, out io.Writer) error {
	buffered := bufio.NewWriterSize(out, 16<<10)
	lines := json.NewEncoder(buffered)

	for info, err := range s.ReadDir(ctx, string(c.Path), c.Options) {
		if err != nil {
			return errors.Join(err, buffered.Flush())
		}
		if err := lines.Encode(recordOf(info)); err != nil {
			return err
		}
	}

	return buffered.Flush()
}

func (c *Call) invokeWatch(ctx context.Context, s *session.Session, out io.Writer) error {
	lines := json.NewEncoder(out)
	for event, err := range s.Watch(ctx, string(c.Path), c.Options) {
		if err != nil {
			return err
		}
		if err := lines.Encode(record{Op: event.Op, Name: []byte(event.Name)}); err != nil {
			return err
		}
	}

	return nil
}
