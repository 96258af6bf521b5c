package filetree

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
)

type sender struct {
	conn io.ReadWriter

	items  []item
	data   [][]byte // by the index of the item. A file may change, so the bytes that were summed are kept.
	weight int
	buffer []byte // has data
}

// Send is the other end of [Receive]. It reads all files, and sends the chunks that the receiver lacks.
func Send(ctx context.Context, root *os.Root, conn io.ReadWriter) error {
	s := &sender{conn: conn, buffer: make([]byte, batchBytes+chunkSize)}
	digest := sha256.New()

	err := walk(ctx, root, func(v visited) error {
		v.addTo(digest)
		if err := s.add(item{Entry: v.encode()}, nil, len(v.Path)+len(v.Target)+v.xattrBytes()); err != nil {
			return err
		}
		return s.addChunks(ctx, v)
	})

	if err != nil {
		return err
	}

	return s.flush(digest.Sum(nil))
}

func (s *sender) addChunks(ctx context.Context, v visited) error {
	for offset := int64(0); offset < v.Size; offset += chunkSize {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}

		next := findData(v.file, offset, v.Size)
		if next == v.Size {
			return nil
		}

		offset = next - next%chunkSize
		data := s.buffer[s.weight:][:min(chunkSize, v.Size-offset)]
		if err := readChunk(v.file, offset, data); err != nil {
			return fmt.Errorf("reading %q: %w", v.Path, err)
		}
		if isZero(data) {
			continue
		}

		sum := sha256.Sum256(data)
		described := &chunk{Offset: offset, Length: int64(len(data)), Sum: sum[:]}
		if err := s.add(item{Chunk: described}, data, len(data)); err != nil {
			return err
		}
	}

	return nil
}

func (s *sender) add(i item, data []byte, weight int) error {
	s.items = append(s.items, i)
	s.data = append(s.data, data)
	s.weight += weight

	if len(s.items) < batchItems && s.weight < batchBytes {
		return nil
	}
	return s.flush(nil)
}

func (s *sender) flush(digest []byte) error {
	if err := writeMessage(s.conn, batch{Items: s.items, Digest: digest}); err != nil {
		return err
	}

	var answer reply
	if err := readMessage(s.conn, &answer); err != nil {
		return err
	}

	last := -1
	for _, i := range answer.Wanted {
		if i <= last || i >= len(s.data) || s.data[i] == nil {
			return fmt.Errorf("%w: the receiver wants a chunk that was not offered", ErrDamaged)
		}
		if _, err := s.conn.Write(s.data[i]); err != nil {
			return err
		}
		last = i
	}

	s.items, s.data, s.weight = s.items[:0], s.data[:0], 0
	return nil
}
