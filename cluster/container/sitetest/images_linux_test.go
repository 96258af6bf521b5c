package sitetest

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"testing/fstest"

	v1 "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterparts/clusterparts/cluster/container/internal/imagetest"
)

// installed is what the packages' own scripts would have made.
var installed = fstest.MapFS{
	"etc/passwd": {
		Mode: 0o644,
		Data: []byte("root:x:0:0::/root:/bin/sh\npostgres:x:999:999::/var/lib/postgresql:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"),
	},
	"etc/group": {Mode: 0o644, Data: []byte("root:x:0:\npostgres:x:999:\nnogroup:x:65534:\n")},
	"etc":       {Mode: fs.ModeDir | 0o755},
	"tmp":       {Mode: fs.ModeDir | fs.ModeSticky | 0o777},
}

// startPostgres does what the official image's entry point does, also the chmod that undoes an fsGroup.
const startPostgres = `set -e
if [ ! -s "$PGDATA/PG_VERSION" ]; then
	initdb --auth=password --pwfile="$POSTGRES_PASSWORD_FILE" --no-locale
	echo 'host all all all password' >>"$PGDATA/pg_hba.conf"
fi
chmod 00700 "$PGDATA"
exec postgres "$@"`

// pushImages pushes each image through another node.
func (s *site) pushImages() {
	const path = "PATH=/usr/sbin:/usr/bin:/bin"
	postgres := s.unpackPackages("postgres")
	bin := must(fs.Glob(postgres, "usr/lib/postgresql/*/bin"))[0]
	s.push(s.machines[0], "postgres:1", v1.ImageConfig{
		Env:        []string{path + ":/" + bin},
		Entrypoint: []string{"sh", "-c", startPostgres, "postgres"},
		StopSignal: "SIGINT",
	}, postgres, installed)

	s.push(s.machines[1], "redis:1", v1.ImageConfig{
		Env:        []string{path},
		Entrypoint: []string{"redis-server"},
		User:       "nobody",
	},
		s.unpackPackages("redis"), installed)

	s.push(s.machines[2], "nginx:1", v1.ImageConfig{
		Env:        []string{path},
		Cmd:        []string{"nginx", "-g", "daemon off;"},
		StopSignal: "SIGQUIT",
	},
		s.unpackPackages("nginx"), installed)

	for i, version := range []string{"1", "2"} {
		dir := s.TempDir()
		s.run(exec.Command("env", "CGO_ENABLED=0", "go", "build", "-ldflags=-s -X main.version="+version, "-o", dir,
			"./testdata/shop"))
		s.push(s.machines[i], "shop:"+version, v1.ImageConfig{Entrypoint: []string{"/shop"}, User: "65532"},
			os.DirFS(dir))
	}
}

func (s *site) unpackPackages(image string) fs.FS {
	dir := s.TempDir()
	packages := must(filepath.Glob(filepath.Join(os.Getenv(packagesEnv), image, "*.deb")))
	if len(packages) == 0 {
		s.Fatalf("%s has no packages for %s", os.Getenv(packagesEnv), image)
	}
	for _, file := range packages {
		s.run(exec.Command("dpkg-deb", "--extract", file, dir))
	}
	return os.DirFS(dir)
}

func (s *site) push(to *machine, name string, config v1.ImageConfig, layers ...fs.FS) {
	archive := imagetest.Archive(s, config, layers...)
	s.must(s.world.Do(func() error {
		s.run(exec.Command("skopeo", "--insecure-policy", "copy", "--dest-cert-dir", s.dir+"/trust",
			"--dest-creds", pusher.Name+":"+pusher.Password,
			"docker-archive:"+archive, "docker://"+to.addr+":5000/"+name))
		return nil
	}))
}

func (s *site) run(cmd *exec.Cmd) {
	s.Helper()
	cmd.Env = append(os.Environ(), "NO_PROXY=*", "no_proxy=*")
	if said, err := cmd.CombinedOutput(); err != nil {
		s.Fatalf("%v: %v\n%s", cmd, err, said)
	}
}
