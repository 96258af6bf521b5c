package mover

import (
	"context"
	"errors"
	"fmt"
	"io"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/raftstore"
)

// copyParts is one pass over the files of all claims.
func (r *run) copyParts(ctx context.Context) error {
	err := r.update(ctx, func(_ *raftstore.Tx, stored *record) error {
		stored.Attempt++
		return nil
	})

	if err != nil {
		return err
	}

	var total int64
	for i := 0; i < len(r.Parts) && err == nil; i++ {
		var sent int64
		sent, err = r.copyPart(ctx, i)
		total += sent
	}

	// The pass may have been overtaken, which ends ctx.
	noting, cancel := context.WithTimeout(context.WithoutCancel(ctx), recheck)
	defer cancel()

	_ = r.update(noting, func(_ *raftstore.Tx, stored *record) error { // only a figure is at stake
		stored.Sent += total
		return nil
	})

	return err
}

// copyPart connects the source with the target. Only servers open such connections, so a worker needs no way to
// another node, and gets no claim that the leader has not chosen for it.
func (r *run) copyPart(ctx context.Context, index int) (sent int64, _ error) {
	g, ctx := errgroup.WithContext(ctx)

	send, receive := r.request(opSend, index), r.request(opReceive, index)
	send.Live, receive.Live = r.Phase == Copying, r.Phase == Copying
	receive.Need = r.Parts[index].need()

	source, err := r.openOnNode(ctx, r.From, send)
	if err != nil {
		return 0, err
	}
	defer source.close()

	target, err := r.openOnNode(ctx, r.To, receive)
	if err != nil {
		return 0, err
	}
	defer target.close()

	fromSource, fromTarget := namedStream{source, r.From}, namedStream{target, r.To}
	g.Go(func() (err error) {
		sent, err = io.Copy(fromTarget, fromSource)
		return err
	})

	g.Go(func() error {
		_, err := io.Copy(fromSource, fromTarget)
		return err
	})

	if err := g.Wait(); err != nil {
		return sent, fmt.Errorf("copying claim %s: %w", r.Parts[index].Claim, err)
	}

	return sent, nil
}

// namedStream names its node in its errors.
type namedStream struct {
	stream *stream
	node   string
}

func (s namedStream) Read(data []byte) (int, error) {
	n, err := s.stream.Read(data)
	if errors.Is(err, io.EOF) {
		return n, io.EOF
	}
	return n, nameNode(s.node, err)
}

func (s namedStream) Write(data []byte) (int, error) {
	n, err := s.stream.Write(data)
	return n, nameNode(s.node, err)
}
