package credentials

import (
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore"
)

// The files are two, so that the second can be copied to another server.
const (
	keyFile       = "node.key"
	authorityFile = "authority.json"
	fileVersion   = 1
)

type savedAuthority struct {
	Version int           `json:"version"`
	Lineage trust.Lineage `json:"lineage"`
	Seed    []byte        `json:"seed"`
	Grants  trust.Grants  `json:"grants"`
}

// Exist reports whether a node may have credentials in dir. Then it must not open without them.
func Exist(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, authorityFile))
	return !errors.Is(err, fs.ErrNotExist)
}

// Found makes an authority for servers with these directories.
func Found(dirs ...string) (*trust.Authority, error) {
	a, err := trust.NewAuthority(nil)
	for _, dir := range dirs {
		if err == nil {
			err = saveAuthority(dir, a, nil)
		}
	}

	if err != nil {
		return nil, fmt.Errorf("cluster: making an authority: %w", err)
	}

	return a, nil
}

func loadKey(dir string) (ed25519.PrivateKey, error) {
	if err := makeDir(dir); err != nil {
		return nil, err
	}
	seed, err := keyring.LoadSeed(filepath.Join(dir, keyFile))
	if err != nil {
		return nil, err
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// makeDir leaves the node's own directory open, since pods of other users work below it.
func makeDir(dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	return platform.MkdirAllPrivate(dir)
}

// loadAuthority returns nil if there is no file.
func loadAuthority(dir string) (*trust.Authority, trust.Grants, error) {
	path := filepath.Join(dir, authorityFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, nil
	} else if err != nil {
		return nil, nil, err
	}

	a, grants, err := decodeAuthority(data)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", path, err)
	}

	return a, grants, nil
}

func decodeAuthority(data []byte) (*trust.Authority, trust.Grants, error) {
	var saved savedAuthority
	if json.Unmarshal(data, &saved) != nil && saved.Version <= fileVersion { // its error could quote the key
		return nil, nil, errors.New("it is damaged")
	}
	if saved.Version != fileVersion {
		return nil, nil, fmt.Errorf("it has format version %d, and this program reads %d: %w",
			saved.Version, fileVersion, raftstore.ErrVersion)
	}

	a, err := trust.OpenAuthority(saved.Lineage, saved.Seed)
	return a, saved.Grants, err
}

func encodeAuthority(a *trust.Authority, grants trust.Grants) []byte {
	data, _ := json.Marshal(savedAuthority{fileVersion, a.Lineage, a.Key.Seed(), grants}) // plain fields
	return data
}

func saveAuthority(dir string, a *trust.Authority, grants trust.Grants) error {
	if err := makeDir(dir); err != nil {
		return err
	}
	return atomicfile.WriteSynced(filepath.Join(dir, authorityFile), encodeAuthority(a, grants))
}
