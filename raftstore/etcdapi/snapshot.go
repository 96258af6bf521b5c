package etcdapi

import (
	"bufio"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// A snapshot is a backup of the store, in the envelope that etcd's clients check: a multiple of 512 bytes, and its
// SHA-256.
//
//	backup | zeros | snapshotMagic | uint64 length of the backup | SHA-256
const (
	snapshotMagic       = "etcdapi1"
	snapshotFooterBytes = int64(len(snapshotMagic) + 8)
	snapshotSectorBytes = 512
	snapshotChunkBytes  = 32 << 10
)

// Snapshot cannot tell how many bytes remain.
func (s maintenanceService) Snapshot(
	_ *pb.SnapshotRequest, stream grpc.ServerStreamingServer[pb.SnapshotResponse],
) error {
	if err := s.authorizeAdministrator(stream.Context()); err != nil {
		return err
	}

	sum, chunks := sha256.New(), &snapshotSender{stream: stream, header: s.currentHeader()}
	buffer := bufio.NewWriterSize(io.MultiWriter(sum, chunks), snapshotChunkBytes)
	if _, err := s.store.Backup(stream.Context(), buffer); err != nil {
		return err
	}

	length := chunks.sent + int64(buffer.Buffered())
	footer := make([]byte, -(length+snapshotFooterBytes)&(snapshotSectorBytes-1))

	// Flush has the error.
	_, _ = buffer.Write(binary.BigEndian.AppendUint64(append(footer, snapshotMagic...), uint64(length)))
	if err := buffer.Flush(); err != nil {
		return err
	}

	_, err := chunks.Write(sum.Sum(nil))
	return err
}

type snapshotSender struct {
	stream grpc.ServerStreamingServer[pb.SnapshotResponse]
	header *pb.ResponseHeader
	sent   int64
}

func (w *snapshotSender) Write(p []byte) (n int, err error) {
	for n < len(p) {
		chunk := p[n:min(n+snapshotChunkBytes, len(p))]
		err := w.stream.Send(&pb.SnapshotResponse{Header: w.header, Blob: chunk, Version: clusterVersion})
		if err != nil {
			return n, err
		}
		n, w.sent = n+len(chunk), w.sent+int64(len(chunk))
	}
	return n, nil
}

// ErrEtcdSnapshot means that a file was written by etcd itself, whose format this package does not read.
var ErrEtcdSnapshot = errors.New(
	"etcdapi: the file is a snapshot of etcd itself; restore it with etcdutl, start that etcd, and copy its keys",
)

// BackupInSnapshot extracts the backup from a file of size bytes that "etcdctl snapshot save" has fetched from a
// [Server]. Pass the result to [raftstore.Restore] or [raftstore.VerifyBackup], which check the backup. Any other file
// is returned whole, so a plain backup works too. Errors: ErrEtcdSnapshot, and the errors of reading file.
func BackupInSnapshot(file io.ReaderAt, size int64) (io.Reader, error) {
	if size%snapshotSectorBytes != sha256.Size || size < snapshotSectorBytes {
		return io.NewSectionReader(file, 0, size), nil
	}

	var head [20]byte
	var footer [snapshotFooterBytes]byte
	_, headErr := file.ReadAt(head[:], 0)

	_, footerErr := file.ReadAt(footer[:], size-sha256.Size-snapshotFooterBytes)
	const boltMagic = 0xED0CDAED
	switch length := binary.BigEndian.Uint64(footer[len(snapshotMagic):]); {
	case headErr != nil || footerErr != nil:
		return nil, fmt.Errorf("etcdapi: reading a snapshot: %w", errors.Join(headErr, footerErr))
	case string(footer[:len(snapshotMagic)]) == snapshotMagic && length < uint64(size):
		size = int64(length)
	case binary.LittleEndian.Uint32(head[16:]) == boltMagic:
		return nil, ErrEtcdSnapshot
	}

	return io.NewSectionReader(file, 0, size), nil
}
