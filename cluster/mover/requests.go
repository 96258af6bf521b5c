package mover

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// What a server asks of a node.
const (
	opHello     = "hello"     // nothing
	opRoom      = "room"      // whether Need fits on the disk of Place
	opFind      = "find"      // whether the node has data at Place, even without a row
	opMeasure   = "measure"   // the usage of a claim that the node owns
	opSend      = "send"      // the files, to opReceive
	opReceive   = "receive"   // the files, into the stage
	opArchive   = "archive"   // the files, as an archive
	opExtract   = "extract"   // an archive, into the stage
	opInstall   = "install"   // the stage's copy, beside the node's other claims
	opReplace   = "replace"   // the claim's files, with the stage's copy
	opRetire    = "retire"    // a copy that the claim no longer has
	opReinstate = "reinstate" // what was retired
	opClean     = "clean"     // the stage, and what was retired
)

// What a worker asks of its server.
const (
	opLookUp   = "lookUp"   // the progress of a transfer of its own
	opEvacuate = "evacuate" // that its claims move away
)

const maxRequestBytes = 4 << 10

type request struct {
	Op       string       `json:"op"`
	Revision uint64       `json:"revision,omitempty"` // that the node must know first
	Transfer string       `json:"transfer,omitempty"` // its ID
	Part     int          `json:"part,omitempty"`     // the index of the claim in that transfer
	Attempt  uint64       `json:"attempt,omitempty"`
	Place    volume.Place `json:"place,omitzero"`

	Need  filetree.Usage `json:"need,omitzero"`
	Live  bool           `json:"live,omitempty"`  // pods may use the claim
	Force bool           `json:"force,omitempty"` // opReplace may replace files
}

type answer struct {
	Failure  *failure       `json:"failure,omitempty"`
	Usage    filetree.Usage `json:"usage,omitzero"`
	Progress progress       `json:"progress,omitzero"`
}

// openRequest sends a request to a node or, from a worker and with the name "", to its server.
func openRequest(ctx context.Context, n *cluster.Node, to string, q request) (*stream, error) {
	dialing, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	conn, err := n.DialAddon(dialing, to, addonName)
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		return nil, fmt.Errorf("it does not answer, or its program must be upgraded to move data: %w%.0w",
			err, ErrUnavailable)
	}

	s := newStream(ctx, conn)
	text, _ := json.Marshal(q) // plain fields
	if _, err := s.Write(text); err != nil {
		s.close()
		return nil, err
	}

	return s, nil
}

// ask is for a request without data.
func ask(ctx context.Context, n *cluster.Node, to string, q request) (answer, error) {
	s, err := openRequest(ctx, n, to, q)
	if err != nil {
		return answer{}, err
	}
	defer s.close()

	return s.awaitAnswer()
}

// askNode has the node act on all that this server knows, and names the node in its error.
func (s server) askNode(ctx context.Context, node string, q request) (answer, error) {
	q.Revision = s.Store.Revision()
	a, err := ask(ctx, s.Node, node, q)
	return a, nameNode(node, err)
}

func (s server) openOnNode(ctx context.Context, node string, q request) (*stream, error) {
	q.Revision = s.Store.Revision()
	opened, err := openRequest(ctx, s.Node, node, q)
	return opened, nameNode(node, err)
}

func nameNode(node string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("node %s: %w", node, err)
}

// handler serves a request. Its context ends when the caller has gone.
type handler func(ctx context.Context, q request, data io.ReadWriter) (answer, error)

func serveRequest(ctx context.Context, conn net.Conn, handle handler) {
	s := newStream(ctx, conn)
	defer s.close()

	// The request is one frame, and a read returns no more than that.
	text := make([]byte, maxRequestBytes)
	length, err := s.Read(text)

	var q request
	if err != nil || json.Unmarshal(text[:length], &q) != nil {
		return
	}

	a, err := handle(s.ctx, q, s)
	if s.ctx.Err() != nil { // the error would blame the request for the end of the node
		return
	}

	// Closing a connection with unread data could destroy the answer, so the caller closes first.
	s.incoming.Close()
	a.Failure = describeFailure(err)
	if s.end(a) == nil {
		retry.Sleep(s.ctx, patience)
	}
}
