//go:build !linux

package image

import (
	"context"
	"errors"
	"io"

	"github.com/clusterparts/clusterparts/cluster/container/internal/blobshare"
)

// Open fails with the first of these.

func readIDMaps() (idMaps, error)             { return idMaps{}, errors.ErrUnsupported }
func hasXattr(_, _ string) bool               { return false }
func setXattr(_, _ string) error              { return errors.ErrUnsupported }
func readDiskUsage(string) (diskUsage, error) { return diskUsage{}, errors.ErrUnsupported }
func syncFileSystem(string) error             { return errors.ErrUnsupported }

func (changes) walk(context.Context, io.Writer) (int64, error) { return 0, errors.ErrUnsupported }

func unpackLayer(context.Context, directory, []layer, idMaps, allowance) (int64, error) {
	return 0, errors.ErrUnsupported
}

func (*snapshot) copyPacked(context.Context, changes, io.Writer) (int64, error) {
	return 0, errors.ErrUnsupported
}

func (sharedStore) MeasureSave(context.Context, string, string) (blobshare.Save, bool, error) {
	return blobshare.Save{}, false, errors.ErrUnsupported
}

func (sharedStore) UnpackSave(context.Context, string, string, blobshare.Writable) error {
	return errors.ErrUnsupported
}
