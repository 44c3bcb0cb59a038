# `npm run generate`: the frames of `proto/schema/frames.proto` as TypeScript.
version: v2
clean: true
inputs:
  - directory: ../../proto/schema
    paths: [../../proto/schema/frames.proto]
plugins:
  - local: protoc-gen-es
    out: src/generated
    opt: target=ts
