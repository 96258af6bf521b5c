package container_test

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync"
)

const busybox = "test.invalid/busybox:1"

var busyboxLayer = sync.OnceValue(func() []byte {
	program := must(exec.LookPath("busybox"))
	var links []tar.Header
	for name := range strings.FieldsSeq(string(must(exec.Command(program, "--list").Output()))) {
		if name != "busybox" {
			links = append(links, tar.Header{Name: "bin/" + name, Typeflag: tar.TypeSymlink, Linkname: "busybox"})
		}
	}

	return tarOf(map[string][]byte{
		"bin/busybox": must(os.ReadFile(program)),
		"etc/passwd":  []byte("root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n"),
	}, links...)
})

// configOf returns an image's configuration. settings are members of its object "config".
func configOf(settings string, layers ...[]byte) []byte {
	var ids []string
	for _, layer := range layers {
		ids = append(ids, digestOf(layer))
	}
	return fmt.Appendf(nil,
		`{"os":"linux","architecture":%q,"config":{%s"Env":["PATH=/bin"]},"rootfs":{"type":"layers","diff_ids":%s}}`,
		runtime.GOARCH, settings, must(json.Marshal(ids)))
}

func digestOf(data []byte) string { return fmt.Sprintf("sha256:%x", sha256.Sum256(data)) }

// archiveOf returns an image as docker save writes it, with those layers above busybox.
func archiveOf(name, settings string, layers ...[]byte) []byte {
	layers = append([][]byte{busyboxLayer()}, layers...)
	files := map[string][]byte{"c.json": configOf(settings, layers...)}
	var names []string
	for i, layer := range layers {
		names = append(names, fmt.Sprint(i, ".tar"))
		files[names[i]] = layer
	}

	files["manifest.json"] = fmt.Appendf(nil, `[{"Config":"c.json","RepoTags":[%q],"Layers":%s}]`, name,
		must(json.Marshal(names)))
	return tarOf(files)
}

func tarOf(files map[string][]byte, others ...tar.Header) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for name, data := range files {
		check(w.WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(data))}))
		must(w.Write(data))
	}

	for _, h := range others {
		check(w.WriteHeader(&h))
	}

	check(w.Close())
	return out.Bytes()
}
