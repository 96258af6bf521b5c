package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

// Applied is the content of the file "applied": a log entry that the node has applied, at a time when it had caught up
// with its cluster at least once. So the entry is committed, however old the record is. The zero value says nothing.
type Applied struct {
	Index, Term uint64
	// Sealed promises that no reader has seen a later entry. The node durably clears it before it applies one.
	Sealed bool
}

const (
	appliedMagic = "CPAPPL\n\x01"
	appliedSize  = 512 // one sector, which is overwritten in place, so that a full disk does not matter
)

// appliedRecord is the stored form of an Applied.
type appliedRecord struct {
	node        NodeID // so the new ID that Recover assigns voids the record
	index, term uint64

	// sealedIn is the log's newest segment at the time of sealing, or "". Each opening of the log begins a segment, so
	// a version that does not know this file breaks the seal too.
	// stored: v0.4.0
	sealedIn string
}

func (r appliedRecord) encodeFile() []byte {
	fields := codec.AppendString([]byte(appliedMagic), string(r.node))
	fields = codec.AppendUint64(fields, r.index)
	fields = codec.AppendUint64(fields, r.term)
	fields = codec.AppendString(fields, r.sealedIn)

	body := make([]byte, appliedSize-crc32.Size, appliedSize)
	copy(body, fields)
	return binary.LittleEndian.AppendUint32(body, crc32.Checksum(body, castagnoli))
}

// decodeApplied returns the zero record for a file that is torn, damaged or of another version. That is no error,
// because a node without a record loses nothing: it waits for a leader.
func decodeApplied(b []byte) appliedRecord {
	if len(b) != appliedSize || string(b[:len(appliedMagic)]) != appliedMagic {
		return appliedRecord{}
	}

	body, sum := b[:appliedSize-crc32.Size], b[appliedSize-crc32.Size:]
	if crc32.Checksum(body, castagnoli) != binary.LittleEndian.Uint32(sum) {
		return appliedRecord{}
	}

	d := &codec.Decoder{B: body[len(appliedMagic):]}
	r := appliedRecord{node: NodeID(d.Text()), index: d.Uint64(), term: d.Uint64(), sealedIn: d.Text()}
	if d.Err != nil {
		return appliedRecord{}
	}

	return r
}

// AppliedFile stores an Applied. It is not safe for concurrent use.
type AppliedFile struct {
	AtOpen Applied // what the file said when the directory was opened

	fs     wal.FS
	file   wal.File
	logDir string
	node   NodeID
}

// openApplied reads or creates the file. The log must not have been opened yet.
func openApplied(fsys wal.FS, dir, logDir string, node NodeID) (*AppliedFile, error) {
	path := filepath.Join(dir, "applied")
	b, err := readSmallFile(fsys, path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	if len(b) != appliedSize {
		if err := replaceFileDurably(fsys, path, appliedRecord{}.encodeFile()); err != nil {
			return nil, err
		}
	}

	f := &AppliedFile{fs: fsys, logDir: logDir, node: node}
	if r := decodeApplied(b); r.node == node {
		segment, err := f.newestSegment()
		if err != nil {
			return nil, err
		}
		f.AtOpen = Applied{Index: r.index, Term: r.term, Sealed: r.sealedIn != "" && r.sealedIn == segment}
	}

	f.file, err = fsys.Open(path)
	if err != nil {
		return nil, err
	}

	return f, nil
}

// newestSegment returns the name of the log's last file, or "" if there is none.
func (f *AppliedFile) newestSegment() (string, error) {
	names, err := f.fs.List(f.logDir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("listing the log: %w", err)
	}

	for _, name := range slices.Backward(names) {
		if filepath.Ext(name) == ".wal" {
			return name, nil
		}
	}

	return "", nil
}

// Write stores a. Unless durably is set, a power loss may leave the previous record, or none.
func (f *AppliedFile) Write(a Applied, durably bool) (err error) {
	r := appliedRecord{node: f.node, index: a.Index, term: a.Term}
	if a.Sealed {
		r.sealedIn, err = f.newestSegment()
		if err != nil {
			return err
		}
	}

	if durably {
		err = f.file.WriteSync(r.encodeFile(), 0)
	} else {
		_, err = f.file.WriteAt(r.encodeFile(), 0)
	}
	if err != nil {
		return fmt.Errorf("recording the applied entry: %w", err)
	}

	return nil
}

// HasCommandsAfter reports whether the log has entries after index that can change keys. It does not wait for the disk.
func (d *Dir) HasCommandsAfter(index uint64) bool {
	for at := d.Log.Last(); at > index; at-- {
		if typ, ok := d.Log.RecordType(at); !ok || raft.LogType(typ) == raft.LogCommand {
			return true
		}
	}
	return false
}
