// Package remotefs keeps a mount whose server hangs from hanging the node: that of a file server, or of FUSE.
package remotefs

import (
	"context"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/internal/host/mountinfo"
)

// maxLinks is the kernel's limit for one path.
const maxLinks = 40

// IsRemote reports whether a mount depends on a server.
func IsRemote(m mountinfo.Mount) bool {
	ofFileServers := []string{
		"nfs", "nfs4", "cifs", "smb3", "ceph", "lustre", "9p", "autofs", "afs", "beegfs", "gpfs", "pvfs2",
	}
	return isFUSE(m) || slices.Contains(ofFileServers, m.Type)
}

func isFUSE(m mountinfo.Mount) bool {
	kind, _, _ := strings.Cut(m.Type, ".")
	return kind == "fuse" || kind == "fuseblk"
}

// Find returns the first remote mount that a path leads into, also through links. It asks no server.
func Find(mounts []mountinfo.Mount, name string) (_ mountinfo.Mount, found bool) {
	name, _ = filepath.Abs(name) // without a working directory, no mount has it
	for range maxLinks {
		mount := mountinfo.Find(mounts, name)
		if IsRemote(mount) {
			return mount, true
		}

		name = followFirstLink(mount.Point, name)
		if name == "" {
			break
		}
	}

	return mountinfo.Mount{}, false
}

// followFirstLink returns a path with its first link below a mount point replaced, or "" if it has none.
func followFirstLink(point, name string) string {
	if point == "" {
		return ""
	}

	for dir, rest := point, strings.TrimPrefix(name[len(point):], "/"); rest != ""; {
		var element string
		element, rest, _ = strings.Cut(rest, "/")

		target, err := os.Readlink(path.Join(dir, element))
		switch {
		case err != nil:
			dir = path.Join(dir, element)
		case path.IsAbs(target):
			return path.Join(target, rest)
		default:
			return path.Join(dir, target, rest)
		}
	}

	return ""
}

// Has reports whether a path leads into a remote mount. It is false on other systems than Linux.
func Has(name string) bool {
	_, found := findOwn(name)
	return found
}

func findOwn(name string) (_ mountinfo.Mount, found bool) {
	mounts, _ := mountinfo.ReadOwn() // then none is known to be remote
	return Find(mounts, name)
}

// Call calls f, which uses a path. If the path leads into a remote mount, Call returns the cause of ctx as soon as ctx
// ends, and f may then go on until the server responds.
func Call(ctx context.Context, name string, f func() error) error {
	mount, found := findOwn(name)
	if !found {
		return f()
	}

	return abandonAtEnd(ctx, func() error {
		if isFUSE(mount) {
			probe(ctx, name)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return f()
	})
}

// AwaitFUSE waits until a path on a FUSE mount responds, or ctx ends. It returns at once for any other path.
func AwaitFUSE(ctx context.Context, name string) error {
	if mount, _ := findOwn(name); !isFUSE(mount) {
		return nil
	}

	return abandonAtEnd(ctx, func() error {
		probe(ctx, name)
		return context.Cause(ctx)
	})
}

func abandonAtEnd(ctx context.Context, f func() error) error {
	result := make(chan error, 1)
	go func() { result <- f() }()

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// probe leaves the first requests to another process. Not even SIGKILL ends a thread whose request a FUSE server has
// read, so the node's own process could not exit. No cache responds to the second command.
func probe(ctx context.Context, name string) {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", `test -e "$1"; exec stat -f -- "$1"`, "sh", name)
	_ = cmd.Run() // an error is a response too, and a machine without these programs does without a probe
}
