package runnertest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"math"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/pod/filecopy"
	"github.com/clusterparts/clusterparts/cluster/session"
)

// registryPrefix begins the name of an image in the cluster's registry.
const registryPrefix = "registry.cluster.local/"

// snapshot is a pretended image.
type snapshot struct {
	archive  bytes.Buffer
	extended []session.FileInfo // the files with extended attributes, which the archive lacks
}

// takeSnapshot counts all files against the limit, since a pretended image has no layers.
func (c *container) takeSnapshot(ctx context.Context, name string, opts session.SnapshotOptions) (string, error) {
	s, files := new(snapshot), c.sessionBackend()
	if err := files.CopyOut(ctx, "/", &s.archive, session.ReadOptions{MaxBytes: opts.MaxBytes}); err != nil {
		return "", err
	}

	digest := sha256.New()
	digest.Write(s.archive.Bytes())

	err := files.ReadDir(ctx, "/", session.FileOptions{Depth: math.MaxInt}, func(file session.FileInfo) error {
		if len(file.Attributes) > 0 {
			s.extended = append(s.extended, file)
			fmt.Fprintf(digest, "%q%q", file.Name, file.Attributes)
		}
		return nil
	})
	if err != nil {
		return "", err
	}

	tagged := registryPrefix + strings.TrimPrefix(name, registryPrefix)
	repository, _, _ := strings.Cut(tagged, ":")
	pinned := fmt.Sprintf("%s@sha256:%x", repository, digest.Sum(nil))

	c.all.keepSnapshot(s, tagged, pinned)
	return pinned, nil
}

func (cs *Containers) keepSnapshot(s *snapshot, names ...string) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	if cs.snapshots == nil {
		cs.snapshots = map[string]*snapshot{}
	}
	for _, name := range names {
		cs.snapshots[name] = s
	}
}

func (s *snapshot) unpack(ctx context.Context, tree filecopy.Tree) error {
	opts := session.WriteOptions{MaxBytes: math.MaxInt64}
	if err := filecopy.CopyIn(ctx, tree, "/", bytes.NewReader(s.archive.Bytes()), opts); err != nil {
		return err
	}

	for _, file := range s.extended {
		// Only a writable file takes attributes. A missing one was made after the archive.
		if tree.SetAttributes("/"+file.Name, filecopy.Attributes{Mode: 0o700}) != nil {
			continue
		}

		kept := filecopy.Attributes{Mode: file.Mode.Perm(), Extended: file.Attributes}
		if err := tree.SetAttributes("/"+file.Name, kept); err != nil {
			return fmt.Errorf("runnertest: setting the attributes of /%s: %w", file.Name, err)
		}
	}

	return nil
}
