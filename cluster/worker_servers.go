package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/control/worker/uplink"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
)

// A worker learns the servers' addresses from its share. After a restore the share has to go, and the servers in
// Config.Join may be the ones that were lost. So the addresses are kept in a file of their own.

func (w *worker) formerServersPath() string { return filepath.Join(workerDir(w.cfg.Dir), "servers") }

// listKnownServers returns the addresses in the share.
func (w *worker) listKnownServers() []string {
	return uplink.ListServers(w.ctx, w.cfg.Network, nil, w.share)
}

func (w *worker) saveFormerServers() error {
	addrs := w.listKnownServers()
	if len(addrs) == 0 {
		return nil
	}

	if err := atomicfile.WriteSynced(w.formerServersPath(), []byte(strings.Join(addrs, "\n")+"\n")); err != nil {
		return fmt.Errorf("cluster: saving the addresses of the servers: %w", err)
	}

	return nil
}

// loadSeeds returns Config.Join and, while there is no share, the servers of the last one.
func (w *worker) loadSeeds() ([]string, error) {
	seeds := slices.Clone(w.cfg.Join)
	if w.share.Revision() > 0 {
		return seeds, nil
	}

	text, err := os.ReadFile(w.formerServersPath())
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cluster: reading the addresses of the servers: %w", err)
	}

	for _, addr := range strings.Fields(string(text)) {
		if checkHostPort(addr) == "" && !slices.Contains(seeds, addr) {
			seeds = append(seeds, addr)
		}
	}

	return seeds, nil
}
