package filetree

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
)

// The sender and the receiver take turns. The sender describes a batch of entries and chunks, the receiver names the
// chunks that it lacks, and the sender sends their bytes. So an attempt needs no record of the last: the receiver's
// files are that record.

const (
	batchItems      = 256
	batchBytes      = 4 << 20 // of chunks, names and attributes; one item may exceed it
	maxMessageBytes = 16 << 20
)

type batch struct {
	Items []item `json:"items"`
	// Digest is set in the last batch, and covers all entries.
	Digest []byte `json:"digest,omitempty"`
}

// item has one of its fields. A chunk belongs to the latest entry.
type item struct {
	Entry *encodedEntry `json:"entry,omitempty"`
	Chunk *chunk        `json:"chunk,omitempty"`
}

// chunk is a part of a file that has other bytes than zeros.
type chunk struct {
	Offset int64  `json:"offset"`
	Length int64  `json:"length"`
	Sum    []byte `json:"sum"` // SHA-256
}

// reply has the ascending indexes of the items whose bytes are wanted.
type reply struct {
	Wanted []int `json:"wanted"`
}

func writeMessage(w io.Writer, message any) error {
	text, err := json.Marshal(message)
	if err != nil {
		return err
	}

	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(text))), text...))
	return err
}

func readMessage(r io.Reader, message any) error {
	var header [4]byte
	if err := readFull(r, header[:]); err != nil {
		return err
	}

	length := binary.BigEndian.Uint32(header[:])
	if length > maxMessageBytes {
		return fmt.Errorf("%w: a message has %d bytes", ErrDamaged, length)
	}

	text := make([]byte, length)
	if err := readFull(r, text); err != nil {
		return err
	}
	if err := json.Unmarshal(text, message); err != nil {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}

	return nil
}

func readFull(r io.Reader, data []byte) error {
	_, err := io.ReadFull(r, data)
	if err == io.EOF || err == io.ErrUnexpectedEOF { //nolint:errorlint // a wrapped one is the connection's
		return fmt.Errorf("%w: it ends early", ErrDamaged)
	}
	return err
}
