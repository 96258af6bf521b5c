package csi

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

// This file has the two calls of the kubelet's protocol for plugins. Their messages have six fields, and the package
// that defines them would bring in much of Kubernetes. So they travel as the unknown fields of an empty message.

const (
	getInfoMethod = "/pluginregistration.Registration/GetInfo"
	notifyMethod  = "/pluginregistration.Registration/NotifyRegistrationStatus"

	csiPluginType = "CSIPlugin"
)

// pluginInfo is what a registrar says of its driver.
type pluginInfo struct {
	kind, name, endpoint string
	versions             []string
}

func askInfo(ctx context.Context, registrar connection) (pluginInfo, error) {
	var reply emptypb.Empty
	if err := registrar.Invoke(ctx, getInfoMethod, new(emptypb.Empty), &reply); err != nil {
		return pluginInfo{}, err
	}
	return decodePluginInfo(reply.ProtoReflect().GetUnknown())
}

func decodePluginInfo(data []byte) (info pluginInfo, _ error) {
	for len(data) > 0 {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			return pluginInfo{}, fmt.Errorf("decoding the answer to GetInfo: %w", protowire.ParseError(size))
		}

		field := data[:size]
		data = data[size:]
		if kind != protowire.BytesType {
			continue
		}

		_, _, tagSize := protowire.ConsumeTag(field)
		text, _ := protowire.ConsumeString(field[tagSize:]) // ConsumeField has checked it
		switch number {
		case 1:
			info.kind = text
		case 2:
			info.name = text
		case 3:
			info.endpoint = strings.TrimPrefix(text, "unix://")
		case 4:
			info.versions = append(info.versions, text)
		}
	}

	return info, nil
}

// check returns why a CSI plugin cannot be used.
func (i pluginInfo) check() error {
	isVersionOne := func(version string) bool {
		major, _, _ := strings.Cut(strings.TrimPrefix(version, "v"), ".")
		return major == "1"
	}

	switch {
	case !isDriverName(i.name):
		return fmt.Errorf("its name %.80q is invalid", i.name)
	case i.endpoint != "" && !filepath.IsAbs(i.endpoint):
		return fmt.Errorf("its endpoint %.200q is no absolute path", i.endpoint)
	case !slices.ContainsFunc(i.versions, isVersionOne):
		return errors.New("it does not support version 1 of CSI")
	}

	return nil
}

// notifyRegistrar says that the driver is registered, or why not. The usual registrar exits if it is not.
func notifyRegistrar(ctx context.Context, registrar connection, refusal error) error {
	status := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), 1)
	if refusal != nil {
		status = protowire.AppendTag(nil, 2, protowire.BytesType)
		status = protowire.AppendString(status, strings.ToValidUTF8(refusal.Error(), "?"))
	}

	var request emptypb.Empty
	request.ProtoReflect().SetUnknown(status)
	return registrar.Invoke(ctx, notifyMethod, &request, new(emptypb.Empty))
}
