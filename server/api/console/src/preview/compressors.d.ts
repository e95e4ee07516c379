// Types for single modules of hyparquet-compressors. The package's index compiles WebAssembly, which
// the content security policy forbids.

declare module "hyparquet-compressors/src/*" {
  type Codec = (input: Uint8Array, outputLength: number) => Uint8Array;
  export const decompressBrotli: Codec, decompressLz4: Codec, decompressLz4Raw: Codec;
}
