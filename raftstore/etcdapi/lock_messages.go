package etcdapi

import (
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

// The generated code of the Lock and Election services is in the module of etcd's server. A copy would register the
// same names, which panics in a program that links both. So their messages are described here, and registered nowhere.

const headerField = "header:etcdserverpb.ResponseHeader"

// Each message has its fields as name:type, numbered from 1.
var (
	lockMessages = map[string]string{
		"LockRequest": "name:bytes lease:int64", "LockResponse": headerField + " key:bytes",
		"UnlockRequest": "key:bytes", "UnlockResponse": headerField,
	}
	electionMessages = map[string]string{
		"LeaderKey":        "name:bytes key:bytes rev:int64 lease:int64",
		"CampaignRequest":  "name:bytes lease:int64 value:bytes",
		"CampaignResponse": headerField + " leader:v3electionpb.LeaderKey",
		"ProclaimRequest":  "leader:v3electionpb.LeaderKey value:bytes",
		"ProclaimResponse": headerField,
		"LeaderRequest":    "name:bytes",
		"LeaderResponse":   headerField + " kv:mvccpb.KeyValue",
		"ResignRequest":    "leader:v3electionpb.LeaderKey",
		"ResignResponse":   headerField,
	}
)

func describeMessages(pkg string, messages map[string]string) (protoreflect.MessageDescriptors, error) {
	file := &descriptorpb.FileDescriptorProto{Name: new(pkg + ".proto"), Package: &pkg, Syntax: new("proto3")}
	for _, imported := range []proto.Message{&pb.ResponseHeader{}, &mvccpb.KeyValue{}} {
		file.Dependency = append(file.Dependency, imported.ProtoReflect().Descriptor().ParentFile().Path())
	}

	for name, fields := range messages {
		described := &descriptorpb.DescriptorProto{Name: &name}
		for i, text := range strings.Fields(fields) {
			name, kind, _ := strings.Cut(text, ":")
			field := &descriptorpb.FieldDescriptorProto{Name: &name, Number: new(int32(i + 1))}
			switch kind {
			case "bytes":
				field.Type = descriptorpb.FieldDescriptorProto_TYPE_BYTES.Enum()
			case "int64":
				field.Type = descriptorpb.FieldDescriptorProto_TYPE_INT64.Enum()
			default:
				field.Type, field.TypeName = descriptorpb.FieldDescriptorProto_TYPE_MESSAGE.Enum(), new("."+kind)
			}

			described.Field = append(described.Field, field)
		}

		file.MessageType = append(file.MessageType, described)
	}

	described, err := protodesc.NewFile(file, protoregistry.GlobalFiles)
	if err != nil {
		return nil, err
	}

	return described.Messages(), nil
}

// message is one of those messages.
type message struct{ fields protoreflect.Message }

func newMessage(all protoreflect.MessageDescriptors, name string) message {
	return message{dynamicpb.NewMessage(all.ByName(protoreflect.Name(name)))}
}

func (m message) field(name protoreflect.Name) protoreflect.FieldDescriptor {
	return m.fields.Descriptor().Fields().ByName(name)
}

func (m message) has(name protoreflect.Name) bool     { return m.fields.Has(m.field(name)) }
func (m message) bytes(name protoreflect.Name) []byte { return m.fields.Get(m.field(name)).Bytes() }
func (m message) number(name protoreflect.Name) int64 { return m.fields.Get(m.field(name)).Int() }
func (m message) nested(name protoreflect.Name) message {
	return message{m.fields.Mutable(m.field(name)).Message()}
}

// set takes bytes, an int64 or a generated message.
func (m message) set(name protoreflect.Name, value any) {
	if generated, ok := value.(proto.Message); ok {
		value = generated.ProtoReflect()
	}
	m.fields.Set(m.field(name), protoreflect.ValueOf(value))
}

// describeService takes for each method a function that fills in the response.
func describeService(
	name string,
	all protoreflect.MessageDescriptors,
	methods map[string]func(ctx context.Context, request, response message) error,
) *grpc.ServiceDesc {
	service := &grpc.ServiceDesc{ServiceName: name, HandlerType: (*any)(nil)}
	for method, serve := range methods {
		info := &grpc.UnaryServerInfo{FullMethod: "/" + name + "/" + method}
		handle := func(
			_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			request, response := newMessage(all, method+"Request"), newMessage(all, method+"Response")
			if err := decode(request.fields.Interface()); err != nil {
				return nil, err
			}
			return intercept(ctx, request.fields.Interface(), info, func(ctx context.Context, _ any) (any, error) {
				return response.fields.Interface(), serve(ctx, request, response)
			})
		}

		service.Methods = append(service.Methods, grpc.MethodDesc{MethodName: method, Handler: handle})
	}

	return service
}
