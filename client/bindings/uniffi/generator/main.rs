//! Generates the Kotlin and Swift code for the native library. `build.sh` runs this program.

fn main() {
    uniffi::uniffi_bindgen_main();
}
