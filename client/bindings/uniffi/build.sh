#!/usr/bin/env bash
# Builds the native library, and generates the code of client/kotlin and client/swift.
#
#   build.sh host       a debug library for this machine; prints its path
#   build.sh android    also the libraries for Android; needs ANDROID_NDK_HOME (r27 or later)
#   build.sh apple      also the XCFramework for iOS, its simulator and macOS; needs Xcode
#
# rustup installs the missing targets.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/../target}
kotlin=$PWD/../../kotlin/generated
swift=$PWD/../../swift
headers=$swift/Generated/TroupeFFI

# The generator reads the interface from the library's symbols, which a release build does not have.
build_for_host() {
    local library=$CARGO_TARGET_DIR/debug/libtroupe_ffi.so
    [ "$(uname)" != Darwin ] || library=${library%.so}.dylib
    cargo build --locked

    rm -rf "$kotlin/kotlin" "$headers"
    generate --language kotlin --out-dir "$kotlin/kotlin" "$library"
    generate --language swift --out-dir "$headers" "$library"
    mv "$headers/Troupe.swift" "$swift/Sources/Troupe/Generated.swift"
    # The generated module map names modules that only Apple's platforms have.
    rm "$headers/TroupeFFI.modulemap"
    echo 'module TroupeFFI { header "TroupeFFI.h" export * }' >"$headers/module.modulemap"
    echo "$library"
}

generate() { # OPTION...
    cargo run --quiet --locked --package uniffi-bindgen -- generate --no-format --metadata-no-deps "$@" >&2
}

build_for_android() {
    local tools abi target compiler
    tools=$(echo "${ANDROID_NDK_HOME:?set it to the directory of the NDK}"/toolchains/llvm/prebuilt/*/bin)
    build_for_host
    for abi in arm64-v8a:aarch64-linux-android armeabi-v7a:armv7-linux-androideabi x86_64:x86_64-linux-android; do
        target=${abi#*:}
        compiler=$tools/${target/armv7/armv7a}26-clang
        rustup target add "$target"
        # Google Play requires libraries that work with pages of 16 KB.
        env "CC_${target//-/_}=$compiler" "AR_${target//-/_}=$tools/llvm-ar" \
            cargo rustc --locked --release --target "$target" --config "target.$target.linker='$compiler'" \
            -- -Clink-arg=-Wl,-z,max-page-size=16384
        mkdir -p "$kotlin/jniLibs/${abi%:*}"
        cp "$CARGO_TARGET_DIR/$target/release/libtroupe_ffi.so" "$kotlin/jniLibs/${abi%:*}"
    done
}

build_for_apple() {
    local target libraries=() framework=$swift/Generated/TroupeFFI.xcframework
    build_for_host
    for target in aarch64-apple-ios aarch64-apple-ios-sim aarch64-apple-darwin; do
        rustup target add "$target"
        # The system's SQLite is used, because a second SQLite in one application can clash with it.
        IPHONEOS_DEPLOYMENT_TARGET=16.0 MACOSX_DEPLOYMENT_TARGET=13.0 \
            cargo rustc --locked --release --target "$target" --no-default-features --crate-type staticlib
        libraries+=(-library "$CARGO_TARGET_DIR/$target/release/libtroupe_ffi.a" -headers "$headers")
    done
    rm -rf "$framework"
    xcodebuild -create-xcframework "${libraries[@]}" -output "$framework"
}

case ${1:-} in
    host) build_for_host ;;
    android) build_for_android ;;
    apple) build_for_apple ;;
    *) echo "usage: build.sh host|android|apple" >&2 && exit 2 ;;
esac
