package podlog

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/crilog"
	"github.com/clusterparts/clusterparts/cluster/workload"
)

// recordsDir has what the keeper logs of a container, in the format of package crilog. It is a link if the log is
// published.
const recordsDir = "pod.log-records"

func (l *podLog) recordsPath() string { return filepath.Join(l.dir, recordsDir) }

// File is one of the files of a log.
type File = crilog.File

// ListFiles returns those of a container's log, in both formats. container is as for Dir.
func (r *Logs) ListFiles(key, container string) (files []File) {
	dir := r.Dir(key, container)
	entries, _ := os.ReadDir(dir) // the container may not have run
	for _, entry := range entries {
		name := entry.Name()
		switch {
		case name == recordsDir:
			files = append(files, crilog.Files(filepath.Join(dir, name))...)
		case strings.HasPrefix(name, "log"): // see runner.Running.StateDir
			files = append(files, File{Path: filepath.Join(dir, name), IsRotated: strings.HasPrefix(name, "log.")})
		}
	}

	return files
}

// Publish gives a container's present run its place and its link below root, such as /var/log. p is the pod as the
// container's runner gets it. A container stays where its first run was logged, whatever root is by now.
func (l *podLog) Publish(root string, p *workload.Pod) error {
	info, err := os.Lstat(l.recordsPath())
	isNew := errors.Is(err, fs.ErrNotExist)
	if err == nil && info.IsDir() {
		return nil
	}
	if root == "" && (isNew || crilog.PublishedDir(l.logs.Root.Of(l.ref.key)) == "") {
		return nil
	}

	c := crilog.Container{
		Namespace: p.Namespace,
		Pod:       p.Name,
		UID:       p.UID(),
		Name:      p.MainName(),
		Restarts:  p.Status.Restarts,
	}

	dir, err := crilog.Publish(root, l.owner(p), c)
	if err != nil {
		return err
	}

	if isNew {
		if err := os.Symlink(dir, l.recordsPath()); err != nil {
			return err
		}
	}

	return l.targetIn(dir, p).Link(c)
}

func (l *podLog) owner(p *workload.Pod) crilog.Owner {
	podDir, _ := filepath.Abs(l.logs.Root.Of(l.ref.key)) // without a working directory, the next step fails
	return crilog.Owner{Node: p.Status.Node, PodDir: podDir}
}

// RecordTarget returns where the keeper is to log a container's present run: where Publish has put it, or else in the
// pod's directory.
func (l *podLog) RecordTarget(p *workload.Pod) (crilog.Target, error) {
	l.mu.Lock()
	l.hasRecords = true
	l.mu.Unlock()

	if dir, err := os.Readlink(l.recordsPath()); err == nil {
		target := l.targetIn(dir, p)
		target.Owner = l.owner(p)
		return target, nil
	}

	dir, err := filepath.Abs(l.recordsPath())
	if err != nil {
		return crilog.Target{}, err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return crilog.Target{}, err
	}

	return l.targetIn(dir, p), nil
}

// targetIn never goes back to an earlier run, although the count of restarts does if the node has died before it could
// report them.
func (l *podLog) targetIn(dir string, p *workload.Pod) crilog.Target {
	return crilog.Target{
		Dir:      dir,
		Run:      max(p.Status.Restarts, crilog.LastRun(dir)),
		FileSize: l.logs.FileSize,
		Files:    l.logs.Files,
	}
}
