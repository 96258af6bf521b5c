package mover

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/host/access"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/internal/atomicfile"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/rmtree"
)

// stage is the directory in which a node builds the new copy of one claim. It never has the only copy of anything that
// is wanted, except for the moment that [stage.repair] undoes.
type stage string

const retiredSuffix = ".retired"

func stageOf(claimDir, transfer string, part int) stage {
	return stage(filepath.Join(filepath.Dir(claimDir), fmt.Sprint(volume.TransferPrefix, transfer, ".", part)))
}

func (s stage) transfer() string {
	id, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(string(s)), volume.TransferPrefix), ".")
	return id
}

// copyDir is laid out as the claim's own directory is.
func (s stage) copyDir() string { return filepath.Join(string(s), "new") }

// replaced is the content that a restore has moved out of the way, and placeFile says from where.
func (s stage) replaced() string  { return filepath.Join(string(s), "old") }
func (s stage) placeFile() string { return filepath.Join(string(s), "place.json") }

// retired is beside the stage, since the disk that data is to leave may have no room for another directory.
func (s stage) retired() string { return string(s) + retiredSuffix }

func (s stage) make() error {
	if err := access.MakeClosed(filepath.Dir(string(s))); err != nil {
		return err
	}
	if err := os.MkdirAll(string(s), 0o700); err != nil {
		return err
	}
	return syncPaths(filepath.Dir(string(s)), filepath.Dir(filepath.Dir(string(s))))
}

// mayExist says true when in doubt, so that the step which follows reports the error.
func mayExist(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

func syncPaths(paths ...string) error {
	for _, path := range paths {
		f, err := os.Open(path)
		if err != nil {
			return err
		}

		err = f.Sync()
		f.Close()
		if err != nil {
			return err
		}
	}

	return nil
}

func (s stage) notePlace(p volume.Place) error {
	text, _ := json.Marshal(p) // plain fields
	if err := os.WriteFile(s.placeFile(), text, 0o600); err != nil {
		return err
	}
	return syncPaths(s.placeFile(), string(s))
}

// repair puts the old files back if a restore was given up between its two renames.
func (s stage) repair(nodeDir string) error {
	if !mayExist(s.replaced()) {
		return nil
	}

	var p volume.Place
	text, err := os.ReadFile(s.placeFile())
	if errors.Is(err, fs.ErrNotExist) { // the stage was being removed
		return nil
	}
	if err != nil {
		return err
	}

	if err := json.Unmarshal(text, &p); err != nil {
		return fmt.Errorf("reading %s: %w", s.placeFile(), err)
	}

	content := p.Content(p.Dir(nodeDir))
	if mayExist(p.Content(s.copyDir())) && !mayExist(content) && mayExist(filepath.Dir(content)) {
		return atomicfile.RenameSynced(s.replaced(), content)
	}

	return nil
}

func (s stage) remove(nodeDir string) error {
	if err := s.repair(nodeDir); err != nil {
		return err
	}
	if err := volume.UnmountCopy(s.copyDir()); err != nil {
		return err
	}
	return errors.Join(rmtree.Remove(string(s)), rmtree.Remove(s.retired()))
}

const sweepInterval = time.Minute

// sweepStages removes the stages whose transfer has ended without this node. A stage gets one more interval, since a
// restore has its stage before it has a row.
func (a *agent) sweepStages(ctx context.Context) error {
	var unwanted map[stage]bool
	for {
		before := unwanted
		unwanted = map[stage]bool{}

		for s := range a.listStages() {
			unwanted[s] = a.sweepStage(ctx, s, before[s])
		}

		if !retry.Sleep(ctx, sweepInterval) {
			return nil
		}
	}
}

func (a *agent) listStages() map[stage]bool {
	stages := map[stage]bool{}
	for _, parent := range []string{volume.ClaimsDir, volume.VolumesDir} {
		entries, _ := os.ReadDir(filepath.Join(a.dir, parent)) // there may be none
		for _, entry := range entries {
			if strings.HasPrefix(entry.Name(), volume.TransferPrefix) {
				stages[stage(filepath.Join(a.dir, parent, strings.TrimSuffix(entry.Name(), retiredSuffix)))] = true
			}
		}
	}

	return stages
}

func (a *agent) sweepStage(ctx context.Context, s stage, wasUnwanted bool) (isUnwanted bool) {
	if a.locks.TryLock(string(s)) != nil {
		return false
	}
	defer a.locks.Unlock(string(s))

	asking, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	if p, err := a.lookUp(asking, s.transfer()); err != nil || p.Phase != "" {
		return false
	}

	err := s.repair(a.dir)
	if err == nil && wasUnwanted {
		err = s.remove(a.dir)
	}
	if err != nil {
		a.log.Warn("an unfinished copy of a claim is not removed", "dir", string(s), "error", err)
	}

	return true
}
