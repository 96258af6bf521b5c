package datadir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
	"github.com/clusterparts/clusterparts/raftstore/wal"
)

var (
	// ErrVersion means that the identity file has an unknown format version.
	ErrVersion = errors.New("unknown version of the identity file")
	// ErrForeign means that a directory belongs to a node or cluster with another name.
	ErrForeign = errors.New("directory belongs to another node")
)

// Identity is the content of the identity file, "node".
type Identity struct {
	ID          NodeID
	ClusterName string    // as configured when the directory was created
	Cluster     ClusterID // zero until the node forms or joins a cluster
	Proposal    *Proposal // the accepted proposal; stored until the log has its configuration
	LogStarted  bool      // the log has had an entry, so an empty log means data loss

	Recovering bool // Recover or Restore has not finished
}

const identityMagic = "CPNODE\n\x01"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func (i *Identity) encodeFile() []byte {
	b := codec.AppendString(codec.AppendString([]byte(identityMagic), string(i.ID)), i.ClusterName)
	b = append(b, i.Cluster[:]...)

	var flags byte
	for bit, f := range []bool{i.LogStarted, i.Proposal != nil, i.Recovering} {
		if f {
			flags |= 1 << bit
		}
	}

	b = append(b, flags)
	if i.Proposal != nil {
		b = i.Proposal.Append(b)
	}

	return binary.LittleEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

func decodeIdentity(b []byte) (Identity, error) {
	var i Identity
	n := len(identityMagic)
	if len(b) < n+4 || string(b[:n-1]) != identityMagic[:n-1] {
		return i, errors.New("not an identity file")
	}
	if b[n-1] != identityMagic[n-1] {
		return i, fmt.Errorf("%w: %d", ErrVersion, b[n-1])
	}

	body, sum := b[:len(b)-4], binary.LittleEndian.Uint32(b[len(b)-4:])
	if crc32.Checksum(body, castagnoli) != sum {
		return i, errors.New("checksum mismatch")
	}

	d := &codec.Decoder{B: body[n:]}
	i.ID, i.ClusterName = NodeID(d.Text()), d.Text()
	copy(i.Cluster[:], d.Bytes(16))
	flags := d.Byte()

	i.LogStarted, i.Recovering = flags&1 != 0, flags&4 != 0
	if flags&2 != 0 {
		i.Proposal = DecodeProposal(d)
	}
	if flags > 7 {
		d.Fail()
	}

	if err := d.End(); err != nil {
		return i, err
	}

	if !i.ID.Valid() {
		return i, fmt.Errorf("bad node ID %q", i.ID)
	}

	return i, nil
}

// IdentityFile stores an Identity on disk and caches it. It is safe for concurrent use.
type IdentityFile struct {
	fs        wal.FS
	dir       string
	writeLock chan struct{} // serializes updates; readers never wait for the disk

	mu      sync.Mutex
	current Identity
}

// OpenIdentity reads or creates the identity file in a directory that the caller has locked. name and cluster are the
// names of the node and its cluster.
func OpenIdentity(fsys wal.FS, dir, name, cluster string) (*IdentityFile, error) {
	f := &IdentityFile{fs: fsys, dir: dir, writeLock: make(chan struct{}, 1)}
	b, err := readSmallFile(fsys, f.identityPath())
	if errors.Is(err, fs.ErrNotExist) {
		return f, f.Update(func(i *Identity) { i.ID, i.ClusterName = NewNodeID(name), cluster })
	}
	if err != nil {
		return nil, fmt.Errorf("reading the node's identity: %w", err)
	}

	f.current, err = decodeIdentity(b)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", f.identityPath(), err)
	}

	if got := f.current.ID.Name(); got != name {
		return nil, fmt.Errorf("%w: %q, not %q", ErrForeign, got, name)
	}
	if got := f.current.ClusterName; got != cluster {
		return nil, fmt.Errorf("%w: its cluster is %q, not %q", ErrForeign, got, cluster)
	}

	return f, nil
}

// ReadNodeName returns the name of the node that has used a directory, or "" if none has. It needs no lock, since the
// file is replaced atomically.
func ReadNodeName(fsys wal.FS, dir string) (string, error) {
	b, err := readSmallFile(fsys, filepath.Join(dir, "node"))
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}

	i, err := decodeIdentity(b)
	return i.ID.Name(), err
}

func (f *IdentityFile) identityPath() string { return filepath.Join(f.dir, "node") }

// Get returns the identity. Its Proposal must not be modified.
func (f *IdentityFile) Get() Identity {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.current
}

// Update changes the identity. The change is durable before Get returns it.
func (f *IdentityFile) Update(change func(*Identity)) error {
	f.writeLock <- struct{}{}
	defer func() { <-f.writeLock }()

	old := f.Get()
	next := old
	change(&next)
	if next == old {
		return nil
	}

	if err := replaceFileDurably(f.fs, f.identityPath(), next.encodeFile()); err != nil {
		return fmt.Errorf("storing the node's identity: %w", err)
	}

	f.mu.Lock()
	f.current = next
	f.mu.Unlock()

	return nil
}

func readSmallFile(fsys wal.FS, name string) ([]byte, error) {
	f, err := fsys.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()

	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	if size > 1<<20 {
		return nil, fmt.Errorf("%s: file too large (%d bytes)", name, size)
	}

	b := make([]byte, size)
	if n, err := f.ReadAt(b, 0); err != nil && (!errors.Is(err, io.EOF) || int64(n) < size) {
		return nil, err
	}

	return b, nil
}

// maxRenames gives a program that has the file open half a minute, since wal.OS waits 2 s in each. The node cannot go
// on without the change.
const maxRenames = 15

// replaceFileDurably replaces a file atomically and syncs it and its directory.
func replaceFileDurably(fsys wal.FS, name string, b []byte) error {
	tmp := name + ".tmp"
	f, err := fsys.Create(tmp)
	if err != nil {
		return err
	}

	if _, err = f.WriteAt(b, 0); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}

	err = fsys.Rename(tmp, name)
	for tries := 1; platform.IsFileInUse(err) && tries < maxRenames; tries++ {
		err = fsys.Rename(tmp, name)
	}
	if err != nil {
		return err
	}

	return fsys.SyncDir(filepath.Dir(name))
}
