// NEVER RUN; see ../settings.gradle.kts. The AAR, with the native libraries that the workflow
// `phones.yml` builds into `src/main/jniLibs`.
plugins {
    id("com.android.library")
    kotlin("android")
}

android {
    namespace = "dev.synod"
    compileSdk = 35
    defaultConfig {
        // The first with java.util.Base64.
        minSdk = 26
        consumerProguardFiles("consumer-rules.pro")
    }
    compileOptions {
        sourceCompatibility = JavaVersion.VERSION_17
        targetCompatibility = JavaVersion.VERSION_17
    }
    sourceSets["main"].kotlin.srcDirs("../src/main/kotlin", "../src/generated/kotlin")
}

kotlin { jvmToolchain(17) }

dependencies {
    api("org.jetbrains.kotlinx:kotlinx-coroutines-core:1.8.0")
    // The first version that supports pages of 16 KB.
    implementation("net.java.dev.jna:jna:5.17.0@aar")
}
