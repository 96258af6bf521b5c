package envd

import (
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"io/fs"
	"mime"
	"mime/multipart"
	"net/http"
	"path"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/session"
)

// maxParts bounds the files of one upload.
const maxParts = 10_000

// transfer returns a handler of /files. The name is the path in the URL, as the client has written it.
func transfer(handle func(ctx context.Context, c *call, u user, name string) error) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		ctx, query := r.Context(), r.URL.Query()
		c := callOf(ctx)

		// Signed URLs are for browsers, which must not run a sandbox's file in the origin of the API.
		w.Header().Set("Access-Control-Allow-Origin", "*")
		w.Header().Set("Content-Security-Policy", "sandbox")
		w.Header().Set("X-Content-Type-Options", "nosniff")

		u, err := c.findUser(ctx, query.Get("username"))
		if err == nil {
			err = handle(ctx, c, u, query.Get("path"))
		}

		if err != nil {
			c.describeError(ctx, err).Reply(w, r)
		}
	}
}

func downloadFile(ctx context.Context, c *call, u user, name string) error {
	name = u.resolve(name)

	header := c.out.Header()
	header.Set("Content-Type", cmp.Or(mime.TypeByExtension(path.Ext(name)), "application/octet-stream"))
	header.Set("Content-Disposition", mime.FormatMediaType("inline", map[string]string{"filename": path.Base(name)}))

	to := &download{call: c}
	err := c.session.ReadFile(ctx, name, to, session.ReadOptions{User: root, MaxBytes: c.MaxRead})

	// It is too late for a status. A broken connection keeps the client from taking a part for the whole.
	if err != nil && to.hasBegun {
		panic(http.ErrAbortHandler)
	}

	// A path below a file is invalid to ReadFile, and missing to Stat and to clients.
	if errors.Is(err, fs.ErrInvalid) {
		if _, err := c.statEntry(ctx, name); err != nil {
			return err
		}
	}

	return err
}

type download struct {
	*call
	hasBegun bool
}

func (d *download) Write(data []byte) (int, error) {
	d.hasBegun = true
	d.limitWrites()
	return d.out.Write(data)
}

// upload is a request that writes files.
type upload struct {
	*call
	owner    user
	metadata map[string]string
	written  []writtenFile
}

type writtenFile struct {
	Name     string            `json:"name"`
	Path     string            `json:"path"`
	Type     string            `json:"type"`
	Metadata map[string]string `json:"metadata,omitempty"`
}

func uploadFiles(ctx context.Context, c *call, owner user, name string) error {
	metadata, err := parseMetadata(c.in.Header)
	if err != nil {
		return err
	}

	body, err := c.decompressBody()
	if err != nil {
		return err
	}

	u := &upload{call: c, owner: owner, metadata: metadata}
	switch kind, parameters, _ := mime.ParseMediaType(c.in.Header.Get("Content-Type")); kind {
	case "application/octet-stream":
		err = u.writeFile(ctx, name, body)
	case "multipart/form-data":
		err = u.writeParts(ctx, name, multipart.NewReader(body, parameters["boundary"]))
	default:
		err = invalid("Content-Type", "must be multipart/form-data or application/octet-stream")
	}
	if err != nil {
		return err
	}

	c.limitWrites()
	writeJSON(c.out, http.StatusOK, u.written)
	return nil
}

func parseMetadata(header http.Header) (map[string]string, error) {
	metadata := map[string]string{}
	for name := range header {
		key, isMetadata := strings.CutPrefix(strings.ToLower(name), "x-metadata-")
		if !isMetadata {
			continue
		}

		value := header.Get(name)
		if key == "" || strings.ContainsFunc(value, func(r rune) bool { return r < ' ' || r > '~' }) {
			return nil, invalid("metadata", "%.60s must have a key, and a value of printable ASCII", name)
		}
		metadata[key] = value
	}

	return metadata, nil
}

func (c *call) decompressBody() (io.Reader, error) {
	switch encoding := c.in.Header.Get("Content-Encoding"); encoding {
	case "", "identity":
		return c.in.Body, nil
	case "gzip":
		body, err := gzip.NewReader(c.in.Body)
		if err != nil {
			return nil, invalid("body", "%v", err)
		}

		// A small body must not unpack for ever.
		return http.MaxBytesReader(nil, body, 2*c.Disk), nil
	default:
		return nil, invalid("Content-Encoding", "is %.40q; must be gzip or identity", encoding)
	}
}

// writeParts writes each part called "file". A path in the URL overrides the part's, since a signature covers only it.
func (u *upload) writeParts(ctx context.Context, name string, parts *multipart.Reader) error {
	for count := 1; ; count++ {
		part, err := parts.NextRawPart()
		switch {
		case err == io.EOF && len(u.written) == 0:
			return invalid("body", `has no part called "file"`)
		case err == io.EOF:
			return nil
		case err != nil:
			return invalid("body", "%v", err)
		case count > maxParts:
			return invalid("body", "has more than %d parts; those were written", maxParts)
		case part.FormName() != "file":
			continue
		case name != "" && len(u.written) > 0:
			return invalid("body", "has several files for one path; the first was written")
		}

		if err := u.writeFile(ctx, cmp.Or(name, pathOfPart(part)), part); err != nil {
			return err
		}
	}
}

// formEscapes undoes how HTML's forms, and so all clients, write a file's name.
var formEscapes = strings.NewReplacer("%22", `"`, "%0A", "\n", "%0D", "\r")

// pathOfPart keeps the directories, which Part.FileName would drop.
func pathOfPart(part *multipart.Part) string {
	_, parameters, _ := mime.ParseMediaType(part.Header.Get("Content-Disposition")) // FormName has parsed it
	return formEscapes.Replace(parameters["filename"])
}

func (u *upload) writeFile(ctx context.Context, name string, content io.Reader) error {
	if name == "" {
		return invalid("path", "is required")
	}
	name = u.owner.resolve(name)

	attributes := map[string]string{}
	for key, value := range u.metadata {
		attributes[metadataPrefix+key] = value
	}

	opts := session.WriteOptions{User: root, Owner: u.owner.id, Attributes: &attributes, MaxBytes: u.Disk}
	if err := u.session.WriteFile(ctx, name, bodyReader{content}, opts); err != nil {
		return err
	}

	u.written = append(u.written, writtenFile{Name: path.Base(name), Path: name, Type: "file", Metadata: u.metadata})
	return nil
}

// bodyReader blames the client for a body that breaks off, which would otherwise look like a node that does.
type bodyReader struct{ body io.Reader }

func (r bodyReader) Read(data []byte) (int, error) {
	n, err := r.body.Read(data)
	if err != nil && err != io.EOF {
		return n, invalid("body", "%v", err)
	}
	return n, err
}
