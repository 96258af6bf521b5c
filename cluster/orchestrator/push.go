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

// stagedImage is an image's name on its way into the registry. It stays until the next push, so pods here need not
// unpack it again.
const stagedImage = "orchestrator.invalid/push:staged"

func imageCommands() []Command {
	return []Command{
		{
			Name:          "image push",
			Arguments:     "FILE NAME:TAG",
			Summary:       `store a static program, or the output of "docker save", as an image`,
			Run:           sendImage,
			Serve:         pushImage,
			needsMajority: true,
		},
	}
}

func sendImage(ctx context.Context, call *Call) error {
	if call.Args[0] == "-" {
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
	n.pushing.Lock()
	defer n.pushing.Unlock()

	err := n.Images.Remove(ctx, stagedImage)
	if err != nil && !errors.Is(err, image.ErrNotFound) {
		return fmt.Errorf("removing the image of the last push: %w", err)
	}

	if err := n.stageImage(ctx, filepath.Base(call.Args[0]), bufio.NewReader(call.Stdin)); err != nil {
		return fmt.Errorf("making an image of %s: %w", call.Args[0], err)
	}

	name := strings.TrimPrefix(call.Args[1], registry.Host+"/")
	pinned, err := n.Registry.Push(ctx, stagedImage, name)
	if err != nil {
		return fmt.Errorf("pushing %s: %w", name, err)
	}

	return call.printf("%s/%s\n%s\n", registry.Host, name, pinned)
}

// stageImage takes a program or an archive.
func (n *Node) stageImage(ctx context.Context, fileName string, content *bufio.Reader) error {
	magic, _ := content.Peek(len(elf.ELFMAG)) // Import reports a file that is too short
	if string(magic) == elf.ELFMAG {
		return n.stageProgram(ctx, fileName, content)
	}

	_, err := n.Images.Import(ctx, content, image.ImportOptions{Name: stagedImage})
	return err
}

func (n *Node) stageProgram(ctx context.Context, fileName string, content io.Reader) (err error) {
	dir, err := os.MkdirTemp(n.settings.path(controlDir), "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	path := filepath.Join(dir, fileName)
	if err := copyToFile(path, content); err != nil {
		return err
	}

	_, err = n.Images.FromBinary(ctx, stagedImage, path, image.BinaryOptions{})
	return err
}

func copyToFile(path string, content io.Reader) error {
	file, err := os.Create(path)
	if err != nil {
		return err
	}

	_, err = io.Copy(file, content)
	return errors.Join(err, file.Close())
}
