package loadbalancer

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/bootid"
	"github.com/clusterparts/clusterparts/internal/platform"
)

const savedVersion = 1

type savedAddrs struct {
	Version int          `json:"version"`
	Boot    string       `json:"boot"`
	Addrs   []netip.Addr `json:"addrs"`
}

// savedFile has the addresses that a node could serve. The file counts only until a reboot, which takes the proxy's
// rules and the pods away. So the file is never synced.
type savedFile struct{ path string }

func newSavedFile(nodeDir string) savedFile {
	return savedFile{path: filepath.Join(nodeDir, addonName, "addresses")}
}

// load returns no addresses if the file is missing, or from an earlier boot.
func (f savedFile) load() ([]netip.Addr, error) {
	data, err := os.ReadFile(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var saved savedAddrs
	if err := json.Unmarshal(data, &saved); err != nil {
		return nil, fmt.Errorf("reading %s: %w", f.path, err)
	}
	if saved.Version != savedVersion {
		return nil, fmt.Errorf("reading %s: it has the format version %d; this program reads version %d",
			f.path, saved.Version, savedVersion)
	}

	if saved.Boot != bootid.Read() {
		return nil, nil
	}

	return saved.Addrs, nil
}

// save leaves no file after an error, since the old addresses may no longer be the cluster's.
func (f savedFile) save(addrs []netip.Addr) error {
	if len(addrs) == 0 {
		return f.remove()
	}

	data, _ := json.Marshal(savedAddrs{Version: savedVersion, Boot: bootid.Read(), Addrs: addrs}) // plain fields
	if err := f.replace(data); err != nil {
		return errors.Join(err, f.remove())
	}

	return nil
}

func (f savedFile) replace(data []byte) error {
	if err := os.Mkdir(filepath.Dir(f.path), 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}

	return atomicfile.Write(f.path, data)
}

func (f savedFile) remove() error { return platform.RemoveAll(filepath.Dir(f.path)) }
