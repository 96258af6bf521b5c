package filetree

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
)

type receiver struct {
	conn    io.ReadWriter
	builder *builder

	current *contents   // gets the next chunk; nil unless the latest entry is a regular file
	open    []*contents // the files of this batch, and current
}

type wantedChunk struct {
	*chunk
	into *contents
}

// Receive makes a tree equal to the one that [Send] reads, and syncs it. Each chunk is checked against its SHA-256,
// whether it arrives or was there. Receive leaves reserve bytes free on the disk. The result is for [Verify].
func Receive(root *os.Root, conn io.ReadWriter, reserve int64) (digest []byte, _ error) {
	b, err := newBuilder(root, reserve)
	if err != nil {
		return nil, err
	}
	defer b.close()

	r := &receiver{conn: conn, builder: b}
	defer r.closeFiles()

	for len(digest) == 0 {
		var next batch
		if err := readMessage(conn, &next); err != nil {
			return nil, err
		}
		if err := r.receiveBatch(next); err != nil {
			return nil, err
		}
		digest = next.Digest
	}

	return digest, b.finish()
}

func (r *receiver) closeFiles() {
	for _, c := range r.open {
		c.file.Close()
	}
}

func (r *receiver) receiveBatch(next batch) error {
	if len(next.Items) > batchItems {
		return fmt.Errorf("%w: a batch has %d items", ErrDamaged, len(next.Items))
	}

	var answer reply
	var wanted []wantedChunk
	for i, it := range next.Items {
		isWanted, err := r.takeItem(it)
		if err != nil {
			return err
		}
		if isWanted {
			answer.Wanted = append(answer.Wanted, i)
			wanted = append(wanted, wantedChunk{it.Chunk, r.current})
		}
	}

	if err := writeMessage(r.conn, answer); err != nil {
		return err
	}

	for _, w := range wanted {
		if err := r.receiveChunk(w); err != nil {
			return err
		}
	}

	if len(next.Digest) > 0 {
		r.current = nil
	}

	return r.finishFiles()
}

func (r *receiver) takeItem(it item) (isWanted bool, err error) {
	if it.Entry != nil {
		r.current, err = r.builder.add(it.Entry.decode())
		if r.current != nil {
			r.open = append(r.open, r.current)
		}
		return false, err
	}

	if it.Chunk == nil || r.current == nil {
		return false, fmt.Errorf("%w: a chunk belongs to no file", ErrDamaged)
	}
	if err := r.current.advance(it.Chunk.Offset, it.Chunk.Length); err != nil {
		return false, err
	}

	isPresent, err := r.current.has(it.Chunk)
	return !isPresent, err
}

func (r *receiver) receiveChunk(w wantedChunk) error {
	data := r.builder.buffer[:w.Length]
	if err := readFull(r.conn, data); err != nil {
		return err
	}

	if sum := sha256.Sum256(data); !bytes.Equal(sum[:], w.Sum) {
		return fmt.Errorf("%w: a chunk of %.200q has the wrong checksum", ErrDamaged, w.into.entry.Path)
	}

	return w.into.write(w.Offset, data)
}

// finishFiles leaves the current file open, since the next batch may have more of it.
func (r *receiver) finishFiles() error {
	for len(r.open) > 0 && r.open[0] != r.current {
		if err := r.open[0].finish(); err != nil {
			return err
		}
		r.open = r.open[1:]
	}
	return nil
}

// Verify reads a received tree again, and compares its names, kinds, sizes, links, owners, modes, times and extended
// attributes with the sender's. It may fail if the sender's tree has changed while it was sent.
func Verify(ctx context.Context, root *os.Root, digest []byte) error {
	found := sha256.New()
	err := walk(ctx, root, func(v visited) error {
		v.addTo(found)
		return nil
	})

	if err == nil && !bytes.Equal(found.Sum(nil), digest) {
		return fmt.Errorf("%w: the attributes of the copy differ from those of the original", ErrDamaged)
	}

	return err
}
