package mover

import (
	"context"
	"fmt"
	"io"

	"github.com/clusterparts/clusterparts/cluster"
	"github.com/clusterparts/clusterparts/cluster/mover/internal/filetree"
)

// BackupOptions are the options of [Backup].
type BackupOptions struct {
	// Live allows a backup while pods use the claim. Each file is then read at a different moment, and a write can
	// tear the file's copy. Such a backup is worth less than the disk after a power cut, and a database may be
	// unable to open the backup. Default: a claim that is in use is refused.
	Live bool
}

// BackupInfo describes the backup of a claim.
type BackupInfo struct {
	Files int64 // the number of files, directories and links
	Bytes int64 // the sum of the files' sizes
}

// Backup writes the files of the claim with the given namespace/name to w, as a tar archive that is compressed with
// gzip. The claim may be on any node. Backup verifies the archive as it writes. After an error, discard what was
// written.
//
// Errors: [ErrInUse]; [ErrNoData]; [ErrUnavailable]; the errors that [Move] has for a claim; the errors of w.
func Backup(ctx context.Context, n *cluster.Node, claim string, w io.Writer, opts BackupOptions) (BackupInfo, error) {
	s, err := asServer(n)
	if err != nil {
		return BackupInfo{}, err
	}

	info, err := s.backUp(ctx, claim, w, opts)
	if err != nil {
		return BackupInfo{}, fmt.Errorf("mover: backing up claim %.200s: %w", claim, err)
	}

	return info, nil
}

func (s server) backUp(ctx context.Context, claim string, w io.Writer, opts BackupOptions) (BackupInfo, error) {
	p, node, err := s.locate(ctx, claim)
	if err != nil {
		return BackupInfo{}, err
	}

	archive, err := s.openOnNode(ctx, node, request{Op: opArchive, Place: p.Place, Live: opts.Live})
	if err != nil {
		return BackupInfo{}, err
	}
	defer archive.close()

	return VerifyBackup(io.TeeReader(namedStream{archive, node}, w))
}

// VerifyBackup reads the backup of a claim to its end, and checks its length, its checksum and its names. VerifyBackup
// needs no node.
//
// Errors: [ErrDamaged], and the errors of r.
func VerifyBackup(r io.Reader) (BackupInfo, error) {
	source := &watchedReader{reader: r}
	usage, err := filetree.VerifyArchive(source)
	if source.err != nil {
		return BackupInfo{}, source.err
	}
	if err != nil {
		return BackupInfo{}, err
	}

	return BackupInfo{Files: usage.Files, Bytes: usage.Bytes}, nil
}

// IsBackup reports whether r begins like a file that [Backup] has written, and not like another program's archive,
// which [Restore] would also take. IsBackup reads only the first bytes; [VerifyBackup] finds damage.
func IsBackup(r io.Reader) bool { return filetree.IsOwnArchive(r) }

// watchedReader keeps a reader's own error apart from damage in what was read.
type watchedReader struct {
	reader io.Reader
	err    error
}

func (r *watchedReader) Read(data []byte) (int, error) {
	n, err := r.reader.Read(data)
	if err != nil && err != io.EOF {
		r.err = err
	}
	return n, err
}
