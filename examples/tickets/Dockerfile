# Build the program first, in this directory: CGO_ENABLED=0 GOOS=linux go build -o tickets-linux .
FROM scratch
COPY tickets-linux /tickets
USER 65532:65532
ENTRYPOINT ["/tickets"]
