package discovery

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
)

// The peers file is a hint where to join after a restart, so a damaged one is not fatal. It is synced before it
// replaces the previous one: if all members lose power and have no seeds, nothing else reunites them.
//
// To change the format, raise peersVersion, keep reading all earlier versions, and add a directory to
// membership/testdata.
const (
	peersFile    = "peers.json"
	lockFile     = "lock"
	peersVersion = 1
	MaxPeers     = 256
	maxPeersFile = 1 << 20
)

// ErrDirInUse means that another member has locked the directory.
var ErrDirInUse = errors.New("membership: directory already in use")

// ErrDirVersion means that the peers file has an unknown format version.
var ErrDirVersion = errors.New("membership: unknown directory format")

type peersDocument struct {
	Version int              `json:"version"`
	Cluster string           `json:"cluster"`
	Addrs   []netip.AddrPort `json:"addrs"`
}

// LockDir creates and locks a directory. It does nothing if dir is empty.
func LockDir(dir string) (unlock func(), err error) {
	if dir == "" {
		return func() {}, nil
	}

	if err := platform.MkdirAllPrivate(dir); err != nil {
		return nil, fmt.Errorf("membership: opening directory: %w", err)
	}

	lock, err := platform.LockFile(filepath.Join(dir, lockFile))
	switch {
	case errors.Is(err, platform.ErrLocked):
		return nil, fmt.Errorf("membership: locking %s: %w", dir, ErrDirInUse)
	case errors.Is(err, errors.ErrUnsupported): // two members that share a directory only overwrite each other's hints
		return func() {}, nil
	case err != nil:
		return nil, fmt.Errorf("membership: opening directory: %w", err)
	}

	return func() { _ = lock.Close() }, nil
}

// ReadPeers returns the addresses that an earlier run saved, if any. The error wraps ErrDirVersion for an unknown
// format; any other error means that the file is unreadable, damaged or from another cluster.
func ReadPeers(dir, cluster string) ([]netip.AddrPort, error) {
	if dir == "" {
		return nil, nil
	}

	path := filepath.Join(dir, peersFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("membership: reading peers: %w", err)
	}

	// The version is decoded alone, because another format may give the other fields other types.
	var header struct {
		Version int `json:"version"`
	}
	if json.Unmarshal(b, &header) == nil && header.Version > peersVersion {
		return nil,
			fmt.Errorf("%w: %s has version %d, and this program reads version %d; upgrade, or delete the file and join through seeds",
				ErrDirVersion, path, header.Version, peersVersion)
	}

	var p peersDocument
	if len(b) > maxPeersFile || json.Unmarshal(b, &p) != nil || p.Version != peersVersion {
		return nil, fmt.Errorf("membership: %s is damaged", path)
	}
	if p.Cluster != cluster {
		return nil, fmt.Errorf("membership: %s belongs to cluster %q", path, p.Cluster)
	}

	p.Addrs = slices.DeleteFunc(p.Addrs, func(a netip.AddrPort) bool { return !a.IsValid() || a.Port() == 0 })
	return p.Addrs[:min(len(p.Addrs), MaxPeers)], nil
}

// WritePeers atomically replaces the saved addresses.
func WritePeers(dir, cluster string, addrs []netip.AddrPort) error {
	b, err := json.Marshal(peersDocument{peersVersion, cluster, addrs})
	if err != nil {
		return fmt.Errorf("membership: writing peers: %w", err)
	}

	if err := atomicfile.WriteSynced(filepath.Join(dir, peersFile), b); err != nil {
		return fmt.Errorf("membership: writing peers: %w", err)
	}

	return nil
}
