// The Android library. First run `client/bindings/uniffi/build.sh android`, which fills `generated`.

plugins {
    // From version 9, this plugin also compiles Kotlin.
    id("com.android.library") version "9.0.0"
}

group = "troupe"
version = "0.2.0"

android {
    namespace = "troupe"
    compileSdk = 36
    defaultConfig {
        // The generated code uses java.time.
        minSdk = 26
        consumerProguardFiles("consumer-rules.pro")
    }
    sourceSets.named("main") {
        kotlin.directories += "generated/kotlin"
        jniLibs.directories += "generated/jniLibs"
    }
}

dependencies {
    api("org.jetbrains.kotlinx:kotlinx-coroutines-core:1.10.2")
    // Older releases of JNA do not load on devices with pages of 16 KB.
    implementation("net.java.dev.jna:jna:5.18.1@aar")
}
