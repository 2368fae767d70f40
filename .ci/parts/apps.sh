# Tests the local copy for apps: the Rust driver, the Kotlin and Swift layers, and the crates for phones.
# shellcheck shell=bash disable=SC2154 # .ci/run and the other parts set the variables.

# Long CI: runs the scenarios of `local_copies` and two random runs with Rust devices instead of Python devices.
rust_devices() {
    if ! provide chromium || ! provide_python console; then
        skip "the scenarios with Rust devices" "Chromium or Playwright cannot be installed here"
        return
    fi
    binaries
    python_module
    cargo build --package troupe-local-copy --example device
    draw_seed TROUPE_TEST_SEED
    TROUPE_TEST_RUST_DEVICE=$built/debug/examples/device \
        try_local_copies client/javascript 1 scenarios "$TROUPE_TEST_SEED" "prefix:$TROUPE_TEST_SEED"
}

# Long CI: runs tests/clients/apps and both notes programs, with Kotlin on the JVM and Swift on Linux.
apps() {
    local library swift_root=$cross_folder/swift
    if [ "$(uname -m)" != x86_64 ] || ! provide_conda kotlinc kotlin || ! provide_python console \
        || ! provide libjna-java libgoogle-gson-java curl chromium caddy nodejs npm esbuild node-yjs; then
        skip "the Kotlin and Swift clients" "this needs x86-64, micromamba and apt"
        return
    fi
    locked apt unpack_swift "$swift_root"
    binaries
    (cd client/bindings && cargo clippy --locked --package troupe-local-copy-uniffi -- -Dwarnings)
    library=$(client/bindings/uniffi/build.sh host)
    build_kotlin "$scratch/kotlin" "${library%/*}"
    build_swift "$scratch/swift" "${library%/*}"
    run_apps
}

# Part of `apps`: runs the checks without the system's certificates, as on a phone. Then lets the two notes programs share
# a notebook with a copy of examples/notes in Chromium.
run_apps() {
    local language
    PATH=$binaries:$PATH
    start_node "$scratch/dev" troupe dev
    eval "$(grep '^export ' "$node_output")"
    for language in kotlin swift; do
        (cd "$scratch/$language" && SSL_CERT_FILE=/dev/null SSL_CERT_DIR=$PWD/none ./checks)
    done

    mkdir "$scratch/node_modules"
    cp -r client/javascript "$scratch/node_modules/troupe-k2v"
    cp -r examples/notes "$scratch/example"
    rm -rf "$scratch/example/node_modules"
    npm run --silent --prefix "$scratch/example" build -- --log-level=warning
    PYTHONPATH=tests/clients/python_js "$python" -B -m notes.apps "$scratch/example" "$scratch"/{kotlin,swift}/notes
    stop_node
}

# Part of `apps`: builds the programs `checks` and `notes` in DIRECTORY.
build_kotlin() { # DIRECTORY LIBRARY-DIRECTORY
    local home jars name
    # The script in `bin` works only in an activated environment.
    home=$(dirname "$(command -v kotlinc)")/../libexec/kotlin
    jars=$home/lib/kotlin-stdlib.jar:$home/lib/kotlinx-coroutines-core-jvm.jar:/usr/share/java/jna.jar:/usr/share/java/gson.jar
    "$home/bin/kotlinc" -cp "$jars" -d "$1" \
        client/kotlin/{src/main,generated}/kotlin examples/notes-kotlin tests/clients/apps/Checks.kt
    for name in checks notes; do
        write_launcher "$1/$name" "$(command -v java)" -cp "$1:$jars" -Djna.library.path="$2" \
            -Djna.boot.library.path=/usr/lib/x86_64-linux-gnu/jni "${name^}Kt"
    done
}

# Part of `apps`: builds the programs `checks` and `notes` in DIRECTORY. The compiler needs Debian 13's loader, which
# SwiftPM would not use, so the manifests are only type-checked.
build_swift() { # DIRECTORY LIBRARY-DIRECTORY
    local source name home=$swift_root/usr/libexec/swift system=$swift_root/usr/lib/x86_64-linux-gnu
    local runtime=$home/lib/swift/linux
    local loader=("$system/ld-linux-x86-64.so.2" --library-path "$system:$runtime:$home/lib/swift/host:$2")
    local compile=("${loader[@]}" "$home/bin/swift-frontend" -frontend -swift-version 6 -resource-dir "$home/lib/swift"
        -module-cache-path "$swift_root/modules" -I client/swift/Generated/TroupeFFI -I "$1")
    mkdir -p "$1"
    for source in {client/swift,examples/notes-swift}/Package.swift; do
        "${compile[@]}" -typecheck -I "$home/lib/swift/pm/ManifestAPI" -package-description-version 6.0 "$source"
    done

    "${compile[@]}" -c client/swift/Sources/Troupe/*.swift -module-name Troupe -parse-as-library \
        -emit-module-path "$1/Troupe.swiftmodule" -o "$1/Troupe.o"
    for source in checks:tests/clients/apps/checks.swift notes:examples/notes-swift/Sources/notes/main.swift; do
        name=${source%:*}
        "${compile[@]}" -c "${source#*:}" -module-name "$name" -o "$1/$name.o"
        gcc "$1"/{"$name",Troupe}.o "$runtime/x86_64/swiftrt.o" -o "$1/$name.bin" -L "$2" -ltroupe_ffi -L "$runtime" -lm \
            -lswift{Core,SwiftOnoneSupport,_Concurrency,_StringProcessing,Glibc,Dispatch,Synchronization} \
            -lFoundation{,Essentials,Internationalization} -Wl,--allow-shlib-undefined
        write_launcher "$1/$name" "${loader[@]}" "$1/$name.bin"
    done
}

write_launcher() { # FILE COMMAND...
    printf '#!/usr/bin/env bash\nLC_ALL=C.UTF-8 exec %s"$@"\n' "$(printf '%q ' "${@:2}")" >"$1"
    chmod +x "$1"
}

# Unpacks Debian 13's Swift, with the system libraries that it needs, into DIRECTORY. Installing these packages on
# Debian 12 would replace the C library.
unpack_swift() ( # DIRECTORY
    local package state=$scratch/apt
    local options=(-qq -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=- -o Dir::Cache="$state"
        -o Dir::State::Lists="$state/lists" -o Dir::State::Status=/dev/null)
    [ ! -e "$1/complete" ] || return 0
    mkdir -p "$state/lists/partial" "$1"
    cd "$state" || return
    echo 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian trixie main' >sources.list
    apt-get "${options[@]}" update
    apt-get "${options[@]}" download swiftlang libswiftlang swiftlang-dev libc6 libgcc-s1 libstdc++6 libxml2
    for package in *.deb; do
        dpkg-deb --extract "$package" "$1"
    done
    touch "$1/complete"
)

# Long CI: checks that the native library compiles for Android and iOS without warnings. Nothing is linked, because
# linking needs the NDK or Apple's SDK. So the build script of ring is overridden, and SQLite is not bundled.
phones() {
    local target
    provide_cross_toolchain "the checks for Android and iOS" || return 0
    # Cargo applies the wrapper of platforms.sh only to workspace members, and these two crates are in another workspace.
    cat >"$scratch/wrapper" <<END
#!/bin/sh
case \$CARGO_PKG_NAME in troupe-k2v | troupe-local-copy) exec "$cross_folder/wrapper" "\$@" ;; esac
exec "\$@"
END
    chmod +x "$scratch/wrapper"
    for target in aarch64-linux-android aarch64-apple-ios; do
        RUSTC_WRAPPER=$scratch/wrapper with_cross_toolchain \
            cargo check -Zbuild-std --ignore-rust-version --locked --keep-going --no-default-features \
            --manifest-path client/bindings/uniffi/Cargo.toml --target "$target" \
            --config "target.$target.ring_core_0_17_14_.rustc-cfg=[]" 2>&1 | tee "$scratch/output"
        ! grep -q '^warning: .* generated [0-9]* warning' "$scratch/output" || fail "the build for $target has the warnings above"
    done
}
