//go:build linux

package main

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/orchestrator/internal/imagefile"
)

//go:embed images.go
var recipe string

// prepareImages returns a store with stand-ins for the tests' images. It is kept until this file or Kubernetes' version
// changes.
func prepareImages(ctx context.Context, o options) (dir string, err error) {
	dir = filepath.Join(o.cache, fmt.Sprintf("images-%.6x", sha256.Sum256([]byte(recipe+o.source))))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}

	images, err := describeImages(o)
	if err != nil {
		return "", err
	}

	partial, err := os.MkdirTemp(o.cache, "partial-")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(partial)) }()

	store, err := image.Open(image.Config{Dir: partial})
	if err != nil {
		return "", err
	}
	defer store.Close()

	for name, img := range images {
		img.Env = []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
		archive, err := img.Archive()
		if err == nil {
			_, err = store.Import(ctx, archive, image.ImportOptions{Name: "registry.k8s.io/" + name})
		}
		if err != nil {
			return "", err
		}
	}

	if err := errors.Join(store.Close(), os.Rename(partial, dir)); !errors.Is(err, os.ErrExist) {
		// Another run was faster.
		return dir, err
	}

	return dir, nil
}

// describeImages has the real agnhost. Scripts for busybox stand in for pause, nginx and nonewprivs.
func describeImages(o options) (map[string]imagefile.Image, error) {
	type layers = []imagefile.Layer
	applets, err := exec.Command("busybox", "--list").Output()
	text := func(s string) imagefile.File { return imagefile.File{Mode: 0o644, Data: []byte(s)} }

	script := func(s string) imagefile.File {
		return imagefile.File{Mode: 0o755, Data: []byte("#!/bin/sh\n" + s + "\n")}
	}

	daemon := func(s string) imagefile.File { return script("trap 'exit 0' TERM INT\n" + s + " &\nwait $!") }
	sourceFiles := func(dir string, names ...string) imagefile.Layer {
		layer := imagefile.Layer{}
		for _, name := range names {
			data, readErr := os.ReadFile(filepath.Join(o.source, "test/images", dir, name))
			layer[name], err = text(string(data)), errors.Join(err, readErr)
		}
		return layer
	}

	const users, groups = "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n",
		"root:x:0:\nnogroup:x:65534:\n"
	base := imagefile.Layer{
		"tmp/":              {Mode: 0o1777},
		"root/":             {Mode: 0o700},
		"home/":             {Mode: 0o755},
		"var/run/":          {Mode: 0o755},
		"usr/bin/env":       {Link: "/bin/busybox"},
		"etc/passwd":        text(users),
		"etc/group":         text(groups),
		"etc/nsswitch.conf": text("hosts: files dns\n"),
	}

	for applet := range strings.FieldsSeq(string(applets)) {
		base["bin/"+applet] = imagefile.File{Link: "busybox"}
	}

	// busybox's shell would prefer its own nc.
	tools := imagefile.Layer{"bin/sh": {Link: "bash"}, "bin/nc": {Link: "nc.openbsd"}}
	for _, to := range []string{
		"bin/bash", "bin/nc.openbsd", "usr/bin/curl", "usr/bin/dig", "usr/bin/nslookup", "usr/bin/getent", "sbin/ip",
		"sbin/ss",
	} {
		err = errors.Join(err, tools.AddProgram(to, path.Base(to)))
	}

	shell := imagefile.Layer{"bin/sh": {Link: "bash"}} // that of busybox 1.35 drops variables with names such as data-1
	err = errors.Join(err, shell.AddProgram("bin/bash", "bash"))

	agnhost := sourceFiles("agnhost/porter", "localhost.crt", "localhost.key")
	agnhost["agnhost-2"], agnhost["uploads/"] = imagefile.File{Link: "agnhost"}, imagefile.File{Mode: 0o755}
	agnhost["etc/passwd"] = text(users + "user-defined-in-image:x:1000:1000::/home:/bin/sh\n")
	agnhost["etc/group"] = text(groups +
		"user-defined-in-image:x:1000:\ngroup-defined-in-image:x:50000:user-defined-in-image\n")

	setuid := imagefile.Layer{"usr/local/bin/nnp": script(`echo "Effective uid: $(/usr/bin/id -u)"`)}
	err = errors.Join(err, base.AddProgram("bin/busybox", "busybox"), agnhost.AddProgram("agnhost", o.tools+"/agnhost"),
		setuid.AddProgram("usr/bin/id", "id"))
	setuid["usr/bin/id"] = imagefile.File{Mode: 0o4755, Data: setuid["usr/bin/id"].Data}

	agnhostWith := func(command string, more imagefile.Layer) imagefile.Image {
		return imagefile.Image{
			Entrypoint: []string{"/agnhost"},
			Cmd:        []string{command},
			Layers:     layers{base, tools, agnhost, more},
		}
	}

	nginx := func(version string) imagefile.Image {
		return imagefile.Image{Cmd: []string{"nginx"}, Layers: layers{base, {
			"usr/sbin/nginx":                  daemon("httpd -f -p 80 -h /usr/share/nginx/html"),
			"usr/share/nginx/html/index.html": text("Welcome to nginx! " + version),
		}}}
	}

	images := map[string]imagefile.Image{
		"pause:3.10.2": {Entrypoint: []string{"/pause"}, User: "65535:65535", Layers: layers{base, {"pause": daemon("sleep 1000000")}}},

		"e2e-test-images/agnhost:2.66.1":          agnhostWith("pause", imagefile.Layer{"version": text("current")}),
		"e2e-test-images/agnhost:2.55":            agnhostWith("pause", imagefile.Layer{"version": text("previous")}),
		"e2e-test-images/kitten:1.8":              agnhostWith("test-webserver", sourceFiles("kitten/html", "data.json", "kitten.jpg")),
		"e2e-test-images/nautilus:1.8":            agnhostWith("test-webserver", sourceFiles("nautilus/html", "data.json", "nautilus.jpg")),
		"e2e-test-images/nginx:1.27.0-2":          nginx("1.27"),
		"e2e-test-images/nginx:1.28.0-2":          nginx("1.28"),
		"e2e-test-images/busybox:1.37.0-2":        {Cmd: []string{"sh"}, Layers: layers{base, shell}},
		"e2e-test-images/glibc-dns-testing:2.1.1": {Cmd: []string{"sh"}, Layers: layers{base, tools}},
		"e2e-test-images/nonewprivs:1.4":          {Cmd: []string{"nnp"}, Layers: layers{base, setuid}},
	}

	return images, err
}
