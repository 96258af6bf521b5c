package api

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A restore sets the rows of snapshots back, but not the registry. So a row may have lost its image, and an image may
// have no row. The name of an image therefore says which key and which snapshot it is of.

// Image is an image in the cluster's registry.
type Image struct {
	Name     string // with its tag, and without the registry's host
	Pushed   time.Time
	HasFiles bool // on a server that answers
}

var errUncheckedSnapshot = errors.New("the snapshot's row may be from a backup")

func (s *Service) storeID() string { return s.node.Store.Stats().Cluster }

// imagePrefix begins the names of the images of the key's snapshots.
func (a *account) imagePrefix() string { return "snapshots/" + a.key.Name + "/" }

// imagePrefixOf hashes the name, which need not be valid in a repository.
func (a *account) imagePrefixOf(snapshot string) string {
	return fmt.Sprintf("%s%.8x/", a.imagePrefix(), sha256.Sum256([]byte(snapshot)))
}

func (a *account) needsCheck(s snapshot) bool { return a.ListImages != nil && s.Store != a.storeID() }

// checkSnapshot fails for a snapshot that was deleted or replaced after the backup. It notes a success in the row,
// since listing the images is costly.
func (a *account) checkSnapshot(ctx context.Context, name string) error {
	row, err := a.snapshots.Get(ctx, name)
	if err != nil {
		return orMissing(err, "snapshot", name)
	}

	images, err := a.ListImages(ctx)
	if err != nil {
		return fmt.Errorf("looking for the image of snapshot %s: %w", name, err)
	}

	if fate := a.describeOutdated(row.Value, images); fate != "" {
		return &missingError{kind: "snapshot", name: name, fate: fate}
	}

	row.Value.Store = a.storeID()
	_, err = a.snapshots.Put(ctx, name, row.Value, raftstore.IfRevision(row.Revision))
	if errors.Is(err, raftstore.ErrConflict) { // the caller reads the row again
		return nil
	}

	return err
}

// describeOutdated returns "" if the snapshot's image is the one that its client has last saved under that name.
func (a *account) describeOutdated(s snapshot, images []Image) string {
	_, digest, _ := strings.Cut(s.Image, "@")
	repository, _, _ := strings.Cut(s.Tag, ":")

	var own Image
	for _, image := range images {
		if image.Name == s.Tag || image.Name == repository+"@"+digest { // an operator may have removed the tag
			own = image
		}
	}

	isLater := func(image Image) bool {
		return strings.HasPrefix(image.Name, a.imagePrefixOf(s.Name)) && image.Pushed.After(own.Pushed)
	}

	switch {
	case slices.ContainsFunc(images, isLater):
		return "was replaced after the backup that the cluster is restored from; delete it, and save it again"
	case !own.HasFiles:
		return "has no files on any server that answers; if it was deleted before a restore, delete it again"
	}

	return ""
}

// removeImagesBelow leaves the images without a tag, which go with the last sandbox that runs them.
func (s *Service) removeImagesBelow(ctx context.Context, prefix string) error {
	if s.ListImages == nil {
		return nil
	}

	images, err := s.ListImages(ctx)
	if err != nil {
		return err
	}

	for _, image := range images {
		if !strings.HasPrefix(image.Name, prefix) || strings.Contains(image.Name, "@") {
			continue
		}
		if err := s.removeImage(ctx, image.Name); err != nil {
			return err
		}
	}

	return nil
}
