package datadir

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/raftstore/internal/codec"
)

// The file "runs" lists the runs of a node that have not closed the directory. It is never synced: a list that is
// outdated, damaged or missing only delays the release of locks.
const (
	runsFile  = "runs"
	runsMagic = "CPRUNS\n\x01"

	// maxCrashedRuns bounds the file during a crash loop.
	maxCrashedRuns = 16
)

// BeginRun records a run, and returns the earlier runs that crashed: they lost the directory's lock without EndRun, so
// none of their locks is in use. That is not known of a copy of the directory, so runs on another host or at another
// path do not count. The result is valid even if the run could not be recorded.
func (d *Dir) BeginRun(run uint64, host string) (crashed []uint64, err error) {
	path, err := filepath.Abs(d.path)
	if err != nil {
		return nil, fmt.Errorf("resolving the data directory: %w", err)
	}

	header := []byte(runsMagic)
	for _, field := range []string{string(d.Identity.Get().ID), host, path} {
		header = codec.AppendString(header, field)
	}

	crashed = d.readRuns(header)
	if err := d.writeRuns(header, append(slices.Clip(crashed), run)); err != nil {
		return crashed, fmt.Errorf("recording the run: %w", err)
	}
	return crashed, nil
}

// EndRun records that the process may outlive the directory's lock.
func (d *Dir) EndRun() error {
	err := d.fs.Remove(filepath.Join(d.path, runsFile))
	if platform.IsFileInUse(err) {
		err = d.writeRuns(nil, nil) // an empty file lists no run either
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("removing the record of the run: %w", err)
	}
	return nil
}

func (d *Dir) readRuns(header []byte) (runs []uint64) {
	file, err := readSmallFile(d.fs, filepath.Join(d.path, runsFile))
	if err != nil {
		return nil
	}

	list, isOwn := bytes.CutPrefix(file, header)
	for ; isOwn && len(list) >= 8; list = list[8:] {
		runs = append(runs, binary.LittleEndian.Uint64(list))
	}
	return runs[max(len(runs)-maxCrashedRuns, 0):]
}

func (d *Dir) writeRuns(header []byte, runs []uint64) error {
	content := slices.Clip(header)
	for _, run := range runs {
		content = binary.LittleEndian.AppendUint64(content, run)
	}

	f, err := d.fs.Create(filepath.Join(d.path, runsFile))
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	return errors.Join(err, f.Close())
}
