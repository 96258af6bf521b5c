package workerapi

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// NotReady is what a server sends in the place of a handshake while it takes no workers. It is as long as the header of
// a TLS record, so the worker's TLS hands it back as a header that it does not know. It has a hash of the cluster's ID,
// by which a worker tells that its own servers still run. Nobody signs it, so it can only make a worker wait.
type NotReady [5]byte

const notReadyMark = 'N' // no TLS record begins with it

// NewNotReady returns the answer of a server whose store has that cluster ID.
func NewNotReady(cluster string) NotReady {
	answer := NotReady{notReadyMark}
	binary.BigEndian.PutUint32(answer[1:], crc32.ChecksumIEEE([]byte(cluster)))
	return answer
}

// DecodeNotReady returns the NotReady for which a handshake has failed, or else the handshake's error.
func DecodeNotReady(handshake error) error {
	if unknown, ok := errors.AsType[tls.RecordHeaderError](handshake); ok && unknown.RecordHeader[0] == notReadyMark {
		return NotReady(unknown.RecordHeader)
	}
	return handshake
}

func (NotReady) Error() string {
	return ErrUnavailable.Error() + ": it is starting, is busy, or cannot reach a majority"
}

func (NotReady) Unwrap() error { return ErrUnavailable }
