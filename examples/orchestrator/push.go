package main

import (
	"bufio"
	"context"
	"debug/elf"
	"errors"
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

func sendImage(ctx context.Context, c *call) error {
	c.in = os.Stdin
	if c.args[0] != "-" {
		file, err := os.Open(c.args[0])
		if err != nil {
			return err
		}
		defer file.Close()
		c.in = file
	}

	return askNode(ctx, c)
}

func (n *node) pushImage(ctx context.Context, c *call) error {
	n.pushing.Lock()
	defer n.pushing.Unlock()

	if err := n.images.Remove(ctx, stagedImage); err != nil && !errors.Is(err, image.ErrNotFound) {
		return err
	} else if err := n.stageImage(ctx, filepath.Base(c.args[0]), bufio.NewReader(c.in)); err != nil {
		return err
	}

	name := strings.TrimPrefix(c.args[1], registry.Host+"/")
	pinned, err := n.registry.Push(ctx, stagedImage, name)
	if err != nil {
		return err
	}

	return c.printf("%s/%s\n%s\n", registry.Host, name, pinned)
}

func (n *node) stageImage(ctx context.Context, fileName string, content *bufio.Reader) error {
	if magic, _ := content.Peek(len(elf.ELFMAG)); string(magic) != elf.ELFMAG {
		_, err := n.images.Import(ctx, content, image.ImportOptions{Name: stagedImage})
		return err
	}

	dir, err := os.MkdirTemp(filepath.Dir(n.settings.path(controlSocket)), "") // which each start empties
	if err != nil {
		return err
	}

	program, err := os.Create(filepath.Join(dir, fileName))
	if err == nil {
		_, err = io.Copy(program, content)
		err = errors.Join(err, program.Close())
	}

	if err == nil {
		_, err = n.images.FromBinary(ctx, stagedImage, program.Name(), image.BinaryOptions{})
	}

	return errors.Join(err, os.RemoveAll(dir))
}
