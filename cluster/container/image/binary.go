package image

import (
	"archive/tar"
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/opencontainers/go-digest"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
)

// BinaryOptions are the optional arguments of [Store.FromBinary].
type BinaryOptions struct {
	// Files are put below the image's root, for everybody to read: for example etc/ssl/certs/ca-certificates.crt,
	// without which the program trusts no server. Files may contain directories, regular files and symbolic links.
	Files fs.FS

	Cmd  []string // the program's arguments, unless a container has its own
	Env  []string // NAME=value
	User string   // UID or UID:GID. Default: "65532:65532", so that it passes runAsNonRoot
}

const programDir = "/usr/local/bin"

// FromBinary makes an image of a program for Linux, and imports the image as [Store.Import] does. The image has the
// program in /usr/local/bin as its entry point, an empty /tmp, and the Files. Equal input gives the same digest.
//
// The program must be linked statically (CGO_ENABLED=0), unless Files has its loader and libraries; only the loader is
// looked for.
//
// Errors: *clusterparts.FieldError, ErrPlatform, ErrTooLarge, ErrDiskFull, ctx's, and the errors of reading the files.
func (s *Store) FromBinary(ctx context.Context, name, program string, o BinaryOptions) (img Image, err error) {
	parsed, err := parseName(name)
	for i, variable := range o.Env {
		if strings.Index(variable, "=") < 1 {
			err = errors.Join(err, fieldError("image.BinaryOptions", fmt.Sprintf("Env[%d]", i), "must be NAME=value"))
		}
	}

	if err != nil {
		return Image{}, err
	}

	err = s.call(ctx, "making "+parsed.String(), func(ctx context.Context) error {
		return s.withSpool(func(sp *spool) error {
			manifest, err := sp.addProgram(ctx, program, o)
			if err != nil {
				return err
			}
			images, err := sp.importAll(ctx, []namedManifest{{parsed, manifest}})
			if err == nil {
				img = images[0]
			}
			return err
		})
	})

	return img, err
}

// addProgram returns the manifest. The files have a layer of their own, which a new build of the program shares with
// the old.
func (sp *spool) addProgram(ctx context.Context, program string, o BinaryOptions) (oci.Descriptor, error) {
	if info, err := os.Stat(program); err != nil {
		return oci.Descriptor{}, err
	} else if !info.Mode().IsRegular() {
		return oci.Descriptor{}, fieldError("image", "program", "is not a regular file")
	} else if err := sp.store.makeRoom(ctx, info.Size()); err != nil {
		return oci.Descriptor{}, err
	}

	file, err := os.Open(program)
	if err != nil {
		return oci.Descriptor{}, err
	}
	defer file.Close()

	architecture, err := inspectProgram(file, o.Files)
	if err != nil {
		return oci.Descriptor{}, err
	}

	entrypoint := path.Join(programDir, filepath.Base(program))
	config := oci.Image{
		Platform: oci.Platform{OS: "linux", Architecture: architecture},
		RootFS:   oci.RootFS{Type: "layers"},
		Config: oci.ImageConfig{
			Entrypoint: []string{entrypoint}, Cmd: o.Cmd, Env: o.Env, User: cmp.Or(o.User, "65532:65532"),
		},
	}

	var layers []oci.Descriptor
	left := allowance{
		sp.store.cfg.MaxImageBytes,
		tooLargef("the files have more than %d bytes; %s", sp.store.cfg.MaxImageBytes, raiseBytes),
	}
	for _, fill := range []func(layerWriter) error{
		func(w layerWriter) error { return w.addBase(o.Files) },
		func(w layerWriter) error { return w.addFile(entrypoint[1:], file, 0o755) },
	} {
		diffID := digest.Canonical.Digester()
		blob, err := sp.add(digest.Canonical, func(w io.Writer) error {
			packed := gzip.NewWriter(w)
			entries := tar.NewWriter(io.MultiWriter(packed, diffID.Hash()))
			if err := fill(layerWriter{ctx, entries, &left}); err != nil {
				return err
			}
			return errors.Join(entries.Close(), packed.Close())
		})

		if err != nil {
			return oci.Descriptor{}, err
		}

		blob.MediaType = oci.MediaTypeImageLayerGzip
		layers, config.RootFS.DiffIDs = append(layers, blob), append(config.RootFS.DiffIDs, diffID.Digest())
	}

	configBlob, err := sp.addJSON(config)
	if err != nil {
		return oci.Descriptor{}, err
	}

	return sp.addManifest(configBlob, layers)
}

// inspectProgram returns its architecture, and refuses one whose start would fail with a puzzling "no such file".
func inspectProgram(program io.ReaderAt, files fs.FS) (architecture string, err error) {
	header, err := elf.NewFile(program)
	if err != nil {
		return "", fieldError("image", "program", "is not a program for Linux (ELF); build it with GOOS=linux")
	}

	for _, segment := range header.Progs {
		if segment.Type != elf.PT_INTERP {
			continue
		}
		text, _ := io.ReadAll(io.LimitReader(segment.Open(), 256))
		loader := strings.Trim(string(text), "/\x00")
		if !hasRegularFile(files, loader) {
			return "", fieldError("image", "program",
				fmt.Sprintf("needs /%s, which is not in Files; build it with CGO_ENABLED=0", printable(loader)))
		}
	}

	architectures := map[elf.Machine]string{
		elf.EM_X86_64:    "amd64",
		elf.EM_386:       "386",
		elf.EM_AARCH64:   "arm64",
		elf.EM_ARM:       "arm",
		elf.EM_RISCV:     "riscv64",
		elf.EM_PPC64:     "ppc64le",
		elf.EM_S390:      "s390x",
		elf.EM_LOONGARCH: "loong64",
	}

	return cmp.Or(architectures[header.Machine], header.Machine.String()), nil
}

// hasRegularFile follows a link as the container would: an absolute one stays within files.
func hasRegularFile(files fs.FS, name string) bool {
	for links := 0; files != nil && links < 8; links++ {
		target, err := fs.ReadLink(files, name)
		if err != nil {
			info, err := fs.Stat(files, name)
			return err == nil && info.Mode().IsRegular()
		}
		if !path.IsAbs(target) {
			target = path.Join("/", path.Dir(name), target)
		}
		name = path.Clean(target)[1:]
	}

	return false
}

// layerWriter writes entries without times or owners, so that the digest depends on the contents alone. It lives for
// one call.
type layerWriter struct {
	ctx     context.Context
	entries *tar.Writer
	left    *allowance
}

func (w layerWriter) addBase(files fs.FS) error {
	if files != nil {
		err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
			if err != nil || name == "." {
				return err
			}
			return w.addEntry(files, name, entry)
		})
		if err != nil {
			return fmt.Errorf("BinaryOptions.Files: %w", err)
		}
	}

	return w.entries.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: "tmp/", Mode: 0o1777})
}

func (w layerWriter) addEntry(files fs.FS, name string, entry fs.DirEntry) error {
	info, err := entry.Info()
	switch {
	case err != nil:
		return err
	case strings.HasPrefix(entry.Name(), ".wh."):
		return fieldError("image.BinaryOptions",
			"Files", fmt.Sprintf("has %q, and in a layer such a name deletes a file", name))
	case entry.IsDir():
		return w.entries.WriteHeader(&tar.Header{Typeflag: tar.TypeDir, Name: name + "/", Mode: 0o755})
	case entry.Type() == fs.ModeSymlink:
		target, err := fs.ReadLink(files, name)
		if err != nil {
			return err
		}
		return w.entries.WriteHeader(&tar.Header{Typeflag: tar.TypeSymlink, Name: name, Linkname: target, Mode: 0o777})
	case !entry.Type().IsRegular():
		return fieldError("image.BinaryOptions",
			"Files", fmt.Sprintf("has %q, which is no directory, regular file or symbolic link", name))
	}

	file, err := files.Open(name)
	if err != nil {
		return err
	}
	defer file.Close()

	if info.Mode()&0o111 != 0 {
		return w.addFile(name, file, 0o755)
	}

	return w.addFile(name, file, 0o644)
}

func (w layerWriter) addFile(name string, file fs.File, mode int64) error {
	info, err := file.Stat()
	if err == nil {
		err = w.left.take(info.Size())
	}
	if err == nil {
		err = w.entries.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: info.Size(), Mode: mode})
	}
	if err == nil {
		_, err = io.Copy(w.entries, contextReader{w.ctx, file})
	}

	return err
}
