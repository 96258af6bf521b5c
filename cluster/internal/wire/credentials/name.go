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
)

// ServerName returns the name that a server's key has in dir, or "" if it has none. It writes nothing.
func ServerName(dir string) (string, error) {
	_, grants, err := loadAuthority(dir)
	if err != nil || len(grants) == 0 {
		return "", err
	}

	path := filepath.Join(dir, keyFile)
	if _, err := os.Stat(path); errors.Is(err, fs.ErrNotExist) { // LoadSeed would make one
		return "", nil
	}

	seed, err := keyring.LoadSeed(path)
	if err != nil {
		return "", err
	}

	return grants[trust.KeyID(trust.PublicKey(ed25519.NewKeyFromSeed(seed)))].Name, nil
}

// WorkerName returns the name under which a worker has joined with dir, or "" if it has not. It writes nothing.
func WorkerName(dir string) (string, error) {
	path := filepath.Join(dir, workerFile)
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	if err != nil {
		return "", err
	}

	var saved savedWorker
	if err := json.Unmarshal(data, &saved); err != nil {
		return "", fmt.Errorf("%s: %w", path, err)
	}

	return saved.Name, nil
}
