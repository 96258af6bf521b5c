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

// No TLS record begins with one of these.
const (
	notUpMark = 'N'
	busyMark  = 'B'
)

// NewNotReady returns the answer of a server whose store has that cluster ID.
func NewNotReady(cluster string, isUp bool) NotReady {
	answer := NotReady{notUpMark}
	if isUp {
		answer[0] = busyMark
	}

	binary.BigEndian.PutUint32(answer[1:], crc32.ChecksumIEEE([]byte(cluster)))
	return answer
}

// DecodeNotReady returns the NotReady for which a handshake has failed, or else the handshake's error.
func DecodeNotReady(handshake error) error {
	unknown, _ := errors.AsType[tls.RecordHeaderError](handshake)
	if mark := unknown.RecordHeader[0]; mark == notUpMark || mark == busyMark {
		return NotReady(unknown.RecordHeader)
	}
	return handshake
}

// IsBusy reports whether the server is Up, and has only lacked the time for this worker.
func (n NotReady) IsBusy() bool { return n[0] == busyMark }

// IsOf reports whether the server's store has that cluster ID.
func (n NotReady) IsOf(cluster string) bool { return n == NewNotReady(cluster, n.IsBusy()) }

func (n NotReady) Error() string {
	if n.IsBusy() {
		return ErrUnavailable.Error() + ": it is busy"
	}
	return ErrUnavailable.Error() + ": it is starting, or cannot reach a majority"
}

func (NotReady) Unwrap() error { return ErrUnavailable }
