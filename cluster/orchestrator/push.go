package orchestrator

import (
	"bufio"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
)

// stagedImage is the name of a program's image on its way into the registry. It stays until the next push of a program,
// so pods here need not unpack it again.
const stagedImage = "orchestrator.invalid/push:staged"

func sendImage(ctx context.Context, call *Call) error {
	if call.Args[0] == standardStream {
		return call.AskNode(ctx, call.Stdin, call.Stdout)
	}

	file, err := os.Open(call.Args[0])
	if err != nil {
		return fmt.Errorf("reading the image: %w", err)
	}
	defer file.Close()

	return call.AskNode(ctx, file, call.Stdout)
}

func pushImage(ctx context.Context, call *Call, n *Node) error {
	name := strings.TrimPrefix(call.Args[1], registry.Host+"/")
	content := bufio.NewReader(call.Stdin)

	var pinned string
	var err error
	if magic, _ := content.Peek(len(elf.ELFMAG)); string(magic) == elf.ELFMAG {
		pinned, err = n.pushProgram(ctx, call.Args[0], content, name)
	} else {
		pinned, err = n.pushArchive(ctx, content, name)
	}
	if err != nil {
		return err
	}

	return call.printf("%s/%s\n%s\n", registry.Host, name, pinned)
}

func (n *Node) pushArchive(ctx context.Context, content io.Reader, name string) (pinned string, err error) {
	img, err := n.Registry.PushArchive(ctx, content, name)
	if err != nil {
		return "", err
	}

	repository, _, _ := strings.Cut(img.Name, ":")
	return repository + "@" + img.Digest, nil
}

func (n *Node) pushProgram(ctx context.Context, path string, content io.Reader, name string) (string, error) {
	n.pushing.Lock()
	defer n.pushing.Unlock()

	err := n.Images.Remove(ctx, stagedImage)
	if err != nil && !errors.Is(err, image.ErrNotFound) {
		return "", fmt.Errorf("removing the image of the last push: %w", err)
	}

	if err := n.stageProgram(ctx, filepath.Base(path), content); err != nil {
		return "", fmt.Errorf("making an image of %s: %w", path, err)
	}

	return n.Registry.Push(ctx, stagedImage, name)
}

func (n *Node) stageProgram(ctx context.Context, fileName string, content io.Reader) (err error) {
	dir, err := os.MkdirTemp(n.settings.path(controlDir), "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	path := filepath.Join(dir, fileName)
	size, err := n.copyProgram(ctx, path, content)
	if err != nil {
		return err
	}

	// The image store keeps the program twice: packed and unpacked.
	if err := n.Registry.MakeRoom(ctx, dir, 2*size); err != nil {
		return err
	}

	_, err = n.Images.FromBinary(ctx, stagedImage, path, image.BinaryOptions{})
	return err
}

// copyProgram does not know the size in advance, so it asks for room piece by piece.
func (n *Node) copyProgram(ctx context.Context, path string, content io.Reader) (size int64, err error) {
	const pieceBytes = 1 << 20

	file, err := os.Create(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()

	for {
		if err := n.Registry.MakeRoom(ctx, filepath.Dir(path), pieceBytes); err != nil {
			return size, err
		}

		copied, err := io.CopyN(file, content, pieceBytes)
		size += copied
		if errors.Is(err, io.EOF) {
			return size, nil
		}
		if err != nil {
			return size, err
		}
	}
}
