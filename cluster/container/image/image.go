package image

import (
	"maps"
	"slices"
	"time"
)

// Image describes an image in a store. An Image is a copy, which the caller may change.
type Image struct {
	Name string // in full: "docker.io/library/redis:7". A digest may be found under a tag; then it is the tag.
	// Digest identifies the manifest or the index that the name stands for; REPOSITORY@Digest names the same image for
	// good.
	Digest string
	ID     string // the digest of the configuration, as "docker images" shows it

	// Layers are one or more directories, the lowest first, for overlayfs' lowerdir. Never write to a layer. The paths
	// of many layers fit into a mount's options only relative to the directory that they share.
	Layers []string
	// UserXattr means that the layers were unpacked in a user namespace. Mount the layers with the option userxattr, or
	// deleted files reappear.
	UserXattr bool

	Bytes    int64     // on disk, packed and unpacked, with what other images share
	Imported bool      // by Import or FromBinary: no registry is asked for this name, and it is never collected
	LastUsed time.Time // of the last Pull or Release

	// Entrypoint, Cmd and the fields below say how the image asks to be run.
	Entrypoint, Cmd []string
	Env             []string // NAME=value
	User            string   // a name or number, with an optional ":group"; "" is root
	WorkingDir      string
	StopSignal      string   // like "SIGQUIT"; "" is SIGTERM
	Volumes         []string // paths, in order
	Labels          map[string]string
}

// image is called with mu held.
func (c *catalog) image(r *record) Image {
	run := &r.contents.run
	img := Image{
		Name:       r.Name,
		Digest:     r.Digest.String(),
		ID:         r.contents.config.String(),
		Imported:   r.Imported,
		LastUsed:   r.lastUsed,
		UserXattr:  c.userXattr,
		Bytes:      c.bytesOf(r.contents, map[string]bool{}),
		Entrypoint: slices.Clone(run.Entrypoint),
		Cmd:        slices.Clone(run.Cmd),
		Env:        slices.Clone(run.Env),
		User:       run.User,
		WorkingDir: run.WorkingDir,
		StopSignal: run.StopSignal,
		Volumes:    slices.Sorted(maps.Keys(run.Volumes)),
		Labels:     maps.Clone(run.Labels),
	}

	for _, l := range r.contents.layers {
		img.Layers = append(img.Layers, c.dir.abs(l.dir+"/fs"))
	}

	if img.Layers == nil {
		img.Layers = []string{c.dir.abs(emptyDir)}
	}

	return img
}
