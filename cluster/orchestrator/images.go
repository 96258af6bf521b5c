package orchestrator

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/container/image"
	"github.com/clusterparts/clusterparts/cluster/container/registry"
)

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
		{
			Name:          "image import",
			Arguments:     "FILE",
			Summary:       "store the images of an archive under their own names, for all nodes",
			Run:           sendImage,
			Serve:         importImages,
			needsMajority: true,
		},
		{
			Name:          "image list",
			Summary:       "list the pushed and imported images",
			Serve:         listImages,
			needsMajority: true,
		},
		{
			Name:          "image remove",
			Arguments:     "NAME",
			Summary:       "remove a tag, or with a digest an image",
			Flags:         defineImageRemoveFlags,
			Serve:         removeImage,
			needsMajority: true,
		},
		{
			Name:          "image prune",
			Summary:       "remove all images that have neither a tag nor a user",
			Flags:         definePruneFlags,
			Serve:         pruneImages,
			needsMajority: true,
		},
	}
}

func defineImageRemoveFlags(flags *flag.FlagSet) any {
	opts := new(registry.RemoveOptions)
	flags.BoolVar(&opts.Force, "force", false, "remove the name although pods or workloads use it")
	return opts
}

func definePruneFlags(flags *flag.FlagSet) any {
	opts := new(registry.PruneOptions)
	flags.BoolVar(&opts.DryRun, "dry-run", false, "only list the images")
	return opts
}

func importImages(ctx context.Context, call *Call, n *Node) error {
	images, err := n.Registry.Import(ctx, call.Stdin)
	if err != nil {
		return err
	}

	table := newTable(call.Stdout)
	for _, img := range images {
		fmt.Fprintf(table, "%s\t%s\n", img.Name, formatPlatforms(img))
	}

	return table.Flush()
}

func listImages(ctx context.Context, call *Call, n *Node) error {
	images, err := n.Registry.List(ctx)
	if err != nil {
		return err
	}

	table := newTable(call.Stdout)
	fmt.Fprintln(table, "NAME\tDIGEST\tPLATFORMS\tSIZE\tCOPIES\tPUSHED\tUSED BY")
	for _, img := range images {
		pushed := "-"
		if img.Damaged {
			pushed = "damaged"
		} else if !img.Pushed.IsZero() {
			pushed = img.Pushed.UTC().Format(time.DateOnly)
		}

		fmt.Fprintf(table, "%s\t%.19s\t%s\t%.1f MB\t%d\t%s\t%s\n", img.Name, cmp.Or(img.Digest, "-"),
			formatPlatforms(img), float64(img.Bytes)/1e6, img.Copies, pushed, formatFirstName(img.UsedBy))
	}

	return table.Flush()
}

func formatPlatforms(img registry.Image) string { return cmp.Or(strings.Join(img.Platforms, ","), "-") }

func formatFirstName(names []string) string {
	switch len(names) {
	case 0:
		return "-"
	case 1:
		return names[0]
	}

	return fmt.Sprintf("%s and %d more", names[0], len(names)-1)
}

func removeImage(ctx context.Context, call *Call, n *Node) error {
	name := completeImageName(call.Args[0])

	err := n.Registry.Remove(ctx, name, *call.Flags.(*registry.RemoveOptions))
	if inUse, isRefused := errors.AsType[*registry.InUseError](err); isRefused {
		return fmt.Errorf("%s stays: %w. With -force it is removed, and then those may fail to start", name, inUse)
	}
	if errors.Is(err, image.ErrNotFound) {
		return fmt.Errorf(`the cluster has no image %s; "%s image list" shows the names`, name, call.program.Name)
	}
	if err != nil {
		return err
	}

	return call.printf("Removed %s\n", name)
}

// completeImageName takes a name without a registry as "image push" does.
func completeImageName(name string) string {
	first, _, hasPath := strings.Cut(name, "/")
	if hasPath && (strings.ContainsAny(first, ".:") || first == "localhost") {
		return name
	}
	return registry.Host + "/" + name
}

func pruneImages(ctx context.Context, call *Call, n *Node) error {
	opts := *call.Flags.(*registry.PruneOptions)
	images, err := n.Registry.Prune(ctx, opts)
	if err == nil && len(images) == 0 {
		return call.printf("There is nothing to remove.\n")
	}

	verb := "Removed"
	if opts.DryRun {
		verb = "Would remove"
	}

	for _, img := range images {
		if err := call.printf("%s %s\n", verb, img.Name); err != nil {
			return err
		}
	}

	return err
}
